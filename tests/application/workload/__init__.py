"""Draws applications and their calls. Nothing here may import pytikv, because it also says what is true."""
