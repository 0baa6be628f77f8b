"""What an application must see, in plain Python. Nothing here may import pytikv."""
