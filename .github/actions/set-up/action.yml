name: Set up
description: Install Python and the programs that tests use.

inputs:
  python:
    description: The Python version.
    required: true

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v5
      with:
        python-version: ${{ inputs.python }}
    - uses: mamba-org/setup-micromamba@v2 # .ci/run installs an S3 server and a Python with it
    - if: runner.os == 'macOS'
      shell: bash
      run: brew install etcd
    - if: runner.os == 'Linux'
      shell: bash
      run: |
        sudo apt-get update
        sudo apt-get install -y --no-install-recommends etcd-server etcd-client nginx-light prometheus
        # Ubuntu forbids the user namespaces that give each test worker its own network.
        sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
