"""The code that runs in the chain's processes. It must also work with the latest release."""
