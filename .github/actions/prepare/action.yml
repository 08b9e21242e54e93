name: Prepare the runner
description: Installs Python, Node.js and micromamba, and allows the namespaces that some tests create.
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
        cache: pip
        cache-dependency-path: requirements/*.txt
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2 # .ci/run installs kube-apiserver with it
      with:
        init-shell: none
    - name: Allow user namespaces, for small disks and broken links
      shell: bash
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
