name: Prepare the runner
description: Installs Python and micromamba, and allows the namespaces that some tests create.
inputs:
  python:
    description: The version of Python.
    default: "3.11"
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: ${{ inputs.python }}
        cache: pip
        cache-dependency-path: requirements/*.txt
    - uses: mamba-org/setup-micromamba@v2 # .ci/run installs kube-apiserver with it
      with:
        init-shell: none
    - name: Allow user namespaces, for small disks and broken links
      shell: bash
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
