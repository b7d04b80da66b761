"""Test utilities: a conformance suite for each interface, and a manually stepped cluster."""
