"""Structured logging: structlog setup, rate limits, escaping and the flight recorder."""
