"""Final standings without I/O: the protocol that certifies them, their rows and rewards."""
