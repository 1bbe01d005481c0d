#!/bin/sh
# Makes Unum's private copy of CRIU: the program of a newer Debian suite with its own
# libraries and loader. `unum doctor --fix` carries this file, and scripts/deps runs it.
#
#   install.sh [DIR]     makes the copy, unless a good one is in DIR
#   install.sh DIR CRIU  likewise, but from that installed program, on any distribution
#   install.sh --found   ends with 0 if the machine has a good CRIU, private or not
#
# DIR has criu, lib/ and lib/ld.so, which find.go relies on. After a failure the last line
# says why; the code is 3 if it cannot be done on a machine of this kind.
set -eu
umask 022
least=4.2
private=/usr/local/lib/unum/criu
keyring=/usr/share/keyrings/debian-archive-keyring.gpg

fail() { echo "$1" >&2; exit "${2:-1}"; }
cannot() { fail "$1: install CRIU $least or newer by the means of your distribution (unum doctor says how)" 3; }

# good COMMAND...: it runs, and is new enough.
good() {
  v=$(timeout 60 "$@" --version 2>/dev/null | sed -n 's/^Version: *\([0-9]\)/\1/p')
  [ -n "$v" ] && printf '%s\n' "$least" "$v" | sort -V -C
}
good_copy() { good "$1/lib/ld.so" --library-path "$1/lib" "$1/criu"; }

if [ "${1:-}" = --found ]; then
  good_copy "$private" || good criu || good /usr/sbin/criu || good /usr/local/sbin/criu || exit 1
  exit 0
fi
dir=${1:-$private}

# One at a time: who comes second finds the work done, and what lies in $work is a dead one's.
begin() {
  mkdir -p "${dir%/*}"
  exec 9<"${dir%/*}"
  flock 9
  if good_copy "$dir"; then
    echo "CRIU $v is in $dir"
    exit 0
  fi
  work=$dir.new
  trap 'rm -rf "$work"' EXIT
  trap 'exit 1' HUP INT TERM
}

finish() {
  find "$work/copy" ! -type l -exec sync {} +
  [ ! -e "$dir" ] || mv -T "$dir" "$work/broken"
  mv -T "$work/copy" "$dir"
  echo "CRIU $v is in $dir"
  exit 0
}

# The copy runs as root among an image's files, so it must look for no code outside its own directory.
if [ $# -gt 1 ]; then
  printf '%s\n' 'glibc 2.34' "$(getconf GNU_LIBC_VERSION)" | sort -V -C ||
    fail "a copy of $2 needs glibc 2.34 or newer, which looks up users without loading modules" 3
  needed=$(ldd "$2") || fail "$2 is not a dynamically linked program" 3
  begin
  lib=$work/copy/lib
  rm -rf "$work"
  mkdir -p "$lib"
  install "$2" "$work/copy/criu"
  echo "$needed" | while read -r name _ path _; do
    case $name:$path in
      /*) install "$name" "$lib/ld.so" ;;
      *:/*) install "$path" "$lib/$name" ;;
    esac
    # glibc loads this one on demand.
    if [ "$name" = libc.so.6 ]; then install "${path%/*}/libgcc_s.so.1" "$lib"; fi
  done
  good_copy "$work/copy" || fail "the copy of $2 does not run, or is older than $least"
  if LD_DEBUG=libs "$lib/ld.so" --library-path "$lib" --list "$work/copy/criu" 2>&1 | grep 'trying file=' | grep -qvF "=$lib/"; then
    fail "$2 looks for libraries in fixed directories: build it without an RPATH" 3
  fi
  finish
fi

command -v apt-get >/dev/null || cannot "this machine has no apt"
[ -r "$keyring" ] || cannot "this machine lacks Debian's keys"
arch=$(dpkg --print-architecture)
case $arch in
  amd64) triplet=x86_64-linux-gnu loader=ld-linux-x86-64.so.2 ;;
  arm64) triplet=aarch64-linux-gnu loader=ld-linux-aarch64.so.1 ;;
  *) cannot "this machine is neither amd64 nor arm64" ;;
esac

# apt reads its sources for us, in either form. Which of them are Debian's it knows from its
# lists; a machine without lists has only the names of suites to go by, and the signature decides.
# shellcheck disable=SC2016
sources() { apt-get indextargets --format '$(REPO_URI) $(RELEASE)' 'Identifier: Packages' 'Component: main' "$@"; }
sources=$(sources 'Origin: Debian' 'Label: Debian')
if [ -z "$sources" ] && grep -qsx ID=debian /etc/os-release; then
  codename=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
  sources=$(sources --no-release-info | grep -E " ($codename|(old)*stable|testing|unstable|sid)\$" || true)
fi
mirrors=$(echo "$sources" | sed -n '/^cdrom:/d; s,/* .*,,p' | awk '!seen[$0]++')
[ -n "$mirrors" ] || cannot "this machine uses no mirror of Debian"

begin

# fetch MIRROR SUITE leaves a copy in $work/copy. With no package known as installed, apt
# brings all that CRIU stands on. Of the machine's settings those of the network hold; its
# hooks, which would change the machine's state, and its pins do not.
fetch() {
  rm -rf "$work" && mkdir -p "$work/lists/partial" "$work/archives/partial" "$work/none" "$work/copy/lib" || return
  : >"$work/status"
  echo "deb [signed-by=$keyring] $1 $2 main" >"$work/sources.list"
  cat >"$work/apt.conf" <<END
#clear APT::Update;
#clear APT::Architectures;
#clear APT::Default-Release;
#clear AptCli::Hooks;
#clear Acquire::IndexTargets::deb::DEP-11;
APT::Architectures { "$arch"; };
APT::Update::Error-Mode "any";
APT::Get::AllowUnauthenticated "false";
Acquire::AllowInsecureRepositories "false";
Acquire::Languages "none";
Dir::Etc { SourceList "$work/sources.list"; SourceParts "$work/none"; Preferences "$work/none/pins"; PreferencesParts "$work/none"; };
Dir::State "$work";
Dir::State { Lists "$work/lists"; status "$work/status"; extended_states "$work/extended"; };
Dir::Cache "$work";
Dir::Cache { Archives "$work/archives"; pkgcache ""; srcpkgcache ""; };
Dir::Log "$work";
END
  apt-get -c "$work/apt.conf" -qq update || return
  apt-get -c "$work/apt.conf" -qq --download-only --no-install-recommends --no-install-suggests install criu || return
  for deb in "$work"/archives/*.deb; do dpkg-deb -x "$deb" "$work/files" || return; done
  cp -P "$work/files/usr/lib/$triplet"/*.so.* "$work/copy/lib" &&
    ln -s "$loader" "$work/copy/lib/ld.so" &&
    cp "$work/files/usr/sbin/criu" "$work/copy"
}

set -f
# shellcheck disable=SC2086
set -- $mirrors
set +f
for mirror; do
  for suite in forky sid; do
    echo "fetching CRIU from Debian $suite"
    fetch "$mirror" "$suite" || continue
    good_copy "$work/copy" || { echo "that one does not run here, or is older than $least"; continue; }
    finish
  done
done
fail "no CRIU $least or newer could be fetched from this machine's mirror of Debian"
