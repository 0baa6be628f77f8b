"""Measures the bytes that a query reads, and the memory that it needs."""

import gc
import tracemalloc


class Meter:
    """An interceptor that counts the bytes of the responses to reads."""

    def __init__(self):
        self.size = 0

    async def __call__(self, rpc, proceed):
        response = await proceed(rpc)
        if rpc.name in ("KvScan", "KvBatchGet", "KvGet"):
            self.size += len(response)
        return response

    async def of(self, call):
        self.size = 0
        return await call, self.size


def peak_bytes_of(function):
    gc.collect()
    tracemalloc.start()
    try:
        function()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
