name: tools
description: Installs the compilers and runtimes that the gate needs.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@v7
      with:
        node-version: "26"
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - name: Install Maven
      shell: bash
      run: |
        cd "$RUNNER_TEMP"
        mvn --quiet --batch-mode --strict-checksums org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy \
          -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin -DoutputDirectory=.
        tar -xf apache-maven-3.10.3-bin.tar.gz
        echo "$PWD/apache-maven-3.10.3/bin" >>"$GITHUB_PATH"
    - name: Install micromamba, for GCC and .ci/tool
      uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        post-cleanup: none
    - name: Install GCC, with the system's headers and libraries
      shell: bash
      run: |
        cd "$RUNNER_TEMP"
        micromamba create --yes --quiet --prefix "$PWD/gcc" --channel conda-forge gcc_impl_linux-64=16
        mkdir compiler
        cat >compiler/cc <<END
        #!/bin/sh
        exec $PWD/gcc/bin/x86_64-conda-linux-gnu-cc --sysroot=/ -B/usr/lib/x86_64-linux-gnu -idirafter /usr/include/x86_64-linux-gnu "\$@"
        END
        chmod +x compiler/cc
        echo "$PWD/compiler" >>"$GITHUB_PATH"
    - name: Install Rust
      shell: bash
      run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
