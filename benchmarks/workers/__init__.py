"""The child processes of the benchmarks, each named after the program that starts it."""
