"""Simulated operators, who change the membership and deploy new code during a run."""
