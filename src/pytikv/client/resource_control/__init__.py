"""Resource groups: the cost of requests in request units (RU), and waiting until the group has enough of them.

    costs.py       pure: the cost of a request before it is sent and after its response
    group.py       pure: one group's tokens and consumption, and its requests to PD
    controller.py  an interceptor around every RPC of a group, and the reports to PD

The option `resource_control` enables all of this. Only requests with a `resource_group` (option or context) are
limited. Sources: pd client/resource_group/controller/, client-go internal/resourcecontrol/.
"""
