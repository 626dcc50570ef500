"""Plain models that the simulator, chaos and other tests share. They import no agent code."""
