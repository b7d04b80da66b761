"""Jepsen-style tests that inject faults into real processes, sockets and disks."""
