"""History checkers: pure functions that take a recorded history and return a verdict."""
