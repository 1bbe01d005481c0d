name: Run in Debian 12
description: Prepares the runner for labs, and runs a command as root in a container with the checkout.
inputs:
  command:
    description: A shell command.
    required: true
runs:
  using: composite
  steps:
    - uses: actions/setup-node@v7
      with:
        node-version: 26
        package-manager-cache: false
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-version: 2.9.0-0
        micromamba-binary-path: ${{ runner.temp }}/micromamba/micromamba
        init-shell: none
    # A job's own container cannot change the runner, so the next step starts one.
    - name: Prepare the runner
      shell: bash
      run: |
        sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 # ordinary users run containers and build images
        sudo swapoff --all # tests wait for the kernel to kill a job that exceeds the node's memory
        sudo modprobe --all fuse loop tun overlay
        echo '+cpu +cpuset +io +memory +pids' | sudo tee /sys/fs/cgroup/cgroup.subtree_control
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup # the labs need the space
    # Labs need FUSE, loop devices and namespaces. They also need the root of the cgroup tree, because a group with
    # processes, such as the container's own, cannot delegate controllers. The volumes keep their files off overlayfs,
    # which cannot hold another overlay's upper layer.
    - name: Run the command
      shell: bash
      env:
        COMMAND: ${{ inputs.command }}
      run: |
        docker run --rm --privileged --init --cgroupns host --volume /dev:/dev \
          --volume /tmp --volume /var/tmp --volume /var/cache --volume /var/lib/unum-lab \
          --volume "$GITHUB_WORKSPACE:/src" --workdir /src \
          --volume "$(dirname "$(dirname "$(command -v node)")"):/opt/node:ro" \
          --volume "$RUNNER_TEMP/micromamba/micromamba:/usr/local/bin/micromamba:ro" \
          --env COMMAND --env UNUM_TEST_REQUIRE=1 debian:12 sh -ec '
            apt-get update -q
            apt-get install -q -y --no-install-recommends ca-certificates git make libatomic1 netbase
            ln -s /opt/node/bin/* /usr/local/bin
            git config --system safe.directory "*" # the checkout belongs to another user
            exec sh -ec "$COMMAND"'
