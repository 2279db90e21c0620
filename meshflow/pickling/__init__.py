"""Values to bytes and back, and the large buffers in them."""
