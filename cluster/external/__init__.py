"""The supervision of an installed server program. It runs outside the simulator."""
