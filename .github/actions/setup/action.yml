name: Set up
description: Prepares a rust:1-bookworm container for `cargo xtask`, which fetches all other tools itself

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        micromamba-binary-path: /usr/local/bin/micromamba
    # Debian's Node.js is too old for the console's linters.
    - uses: actions/setup-node@v5
      with:
        node-version: 26
    - shell: bash
      run: |
        # Another user owns the checkout, so git would refuse to tell the build its commit.
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        apt-get update
        apt-get install --yes --no-install-recommends dpkg-dev python3-pip python3-venv
        rustup toolchain install
