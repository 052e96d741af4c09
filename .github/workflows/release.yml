# Builds, tests, signs and publishes a release when a tag such as v1.2.3 is pushed. See CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

concurrency: release-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    container:
      # Debian 12 sets the oldest glibc that the binaries accept. rust-toolchain.toml chooses the compiler.
      image: rust:1-bookworm
      # buildah and the tests create namespaces and mounts.
      options: --privileged
    env:
      CARGO_INCREMENTAL: "0"
    outputs:
      image: ${{ steps.image.outputs.name }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Install the packaging tools
        run: |
          apt-get install --yes --no-install-recommends buildah gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
          rustup target add aarch64-unknown-linux-gnu
      - name: Check the tag
        run: |
          version=$(cargo xtask version)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has version $version"
            exit 1
          fi
          if ! grep --quiet --fixed-strings --line-regexp "## $version" CHANGELOG.md; then
            echo "::error::CHANGELOG.md has no section for $version"
            exit 1
          fi
      - name: Name the image
        id: image
        run: |
          # Registries accept only lower-case names.
          image=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/quorate
          echo "RELEASE_IMAGE=$image" >>"$GITHUB_ENV"
          echo "name=$image" >>"$GITHUB_OUTPUT"
      - name: Build
        run: cargo xtask release
      - name: Test the artifacts
        run: cargo xtask integration release
        env:
          QUORATE_BIN: target/published/quorate
          QUORATE_ARTIFACTS: target/artifacts
      - name: Test the crates
        run: cargo xtask package
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/artifacts
          if-no-files-found: error
          compression-level: 0

  # A separate job, so that no build script or test runs with a token that can write.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      # Sigstore signs with this workflow's identity, so there is no key to keep.
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
      RELEASE_IMAGE: ${{ needs.build.outputs.image }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: release
      - name: Verify the checksums
        run: sha256sum --check --strict SHA256SUMS
      - name: Sign the files
        id: sign
        uses: actions/attest-build-provenance@v3
        with:
          subject-path: ${{ github.workspace }}/*
      - name: Push the image and the charts
        id: push
        run: |
          version=${GITHUB_REF_NAME#v}
          # skopeo and the signing action both read Docker's credentials.
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          skopeo copy --all --preserve-digests --digestfile "$RUNNER_TEMP/digest" \
            "oci-archive:quorate-$version.oci.tar" "docker://$RELEASE_IMAGE:$version"
          echo "digest=$(cat "$RUNNER_TEMP/digest")" >>"$GITHUB_OUTPUT"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for chart in ./*.tgz; do
            helm push "$chart" "oci://${RELEASE_IMAGE%/*}/charts"
          done
      - name: Sign the image
        uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ env.RELEASE_IMAGE }}
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true
      # Last, so that a release that is visible is also complete.
      - name: Create the GitHub release
        env:
          BUNDLE: ${{ steps.sign.outputs.bundle-path }}
        run: |
          cp "$BUNDLE" "quorate-${GITHUB_REF_NAME#v}.sigstore.json"
          changelog=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md
          gh release create "$GITHUB_REF_NAME" ./* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "Quorate ${GITHUB_REF_NAME#v}" --notes "Read the [release notes]($changelog) before you upgrade."

  # After everything else, because a published version of a crate cannot be replaced.
  crates:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: crates
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - name: Publish the crates
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: |
          crates=$(cargo metadata --format-version 1 --no-deps | jq -r '.packages[] | select(.publish == null).name')
          remaining=()
          for crate in $crates; do
            # The registry's rate limit can end an attempt halfway, and cargo refuses a version that exists.
            if [ "$GITHUB_RUN_ATTEMPT" = 1 ] || ! cargo info --registry crates-io "$crate@${GITHUB_REF_NAME#v}"; then
              remaining+=(--package "$crate")
            fi
          done
          # The build job has compiled the code. Verifying it here would show the token to build scripts.
          [ ${#remaining[@]} = 0 ] || cargo publish --locked --no-verify "${remaining[@]}"
