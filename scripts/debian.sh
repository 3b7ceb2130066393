# shellcheck shell=bash
# Downloads from any suite of Debian, for any processor, through this machine's own mirror. Other scripts read this file
# with `.`.

# Prints nothing on a machine that is not Debian.
debian_mirror() {
    [[ -f /usr/share/keyrings/debian-archive-keyring.gpg ]] || return 0
    # shellcheck disable=SC2016 # apt expands it
    apt-get indextargets --no-release-info --format '$(REPO_URI)' 2>/dev/null | grep '/debian/$' | sed -n 1p || true
}

# With lists of its own, in ./apt, apt needs no root and leaves the sources of this machine alone.
debian_apt() { # ARGUMENT...
    apt-get -qq -o "Dir::Etc::SourceList=$PWD/apt/list" -o "Dir::Etc::SourceParts=$PWD/apt/parts" \
        -o "Dir::Etc::Preferences=$PWD/apt/preferences" \
        -o "Dir::State::Lists=$PWD/apt/lists" -o Dir::State::Status=/dev/null -o "Dir::Cache=$PWD/apt" \
        -o "APT::Architecture=$(<apt/architecture)" -o "APT::Architectures=$(<apt/architecture)" \
        -o "APT::Sandbox::User=$(id -un)" -o Debug::NoLocking=true -o Acquire::Retries=3 "$@"
}

# Prepares ./apt for debian_apt. The word deb-src adds the source packages.
use_debian() { # SUITE ARCHITECTURE [deb-src]
    local options='signed-by=/usr/share/keyrings/debian-archive-keyring.gpg'

    mkdir -p apt/lists/partial apt/archives/partial apt/parts
    echo "$2" >apt/architecture
    echo "deb [$options target=Packages] $(debian_mirror) $1 main" >apt/list
    [[ $# == 2 ]] || echo "deb-src [$options] $(debian_mirror) $1 main" >>apt/list

    debian_apt update
}

# After `use_debian sid`, makes debian_apt take these packages from experimental. Those that it lacks come from sid.
prefer_experimental() { # PATTERNS
    sed -i 'p; s/ sid main$/ experimental main/' apt/list
    printf '%s\n' "Package: $1" 'Pin: release a=experimental' 'Pin-Priority: 900' >apt/preferences

    debian_apt update
}
