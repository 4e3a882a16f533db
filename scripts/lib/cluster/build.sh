# shellcheck shell=bash
# Builds the binaries that scripts/cluster runs.

build() {
  if [[ -z ${ONCED_CLUSTER_BINARY:-} ]]; then
    compile onced "$root" ./cmd/onced
  elif ! command -v "$bin" >/dev/null || [[ $bin == */* && ! -x $bin ]]; then
    die "ONCED_CLUSTER_BINARY=$bin is no executable file: correct it, or unset it to build this checkout"
  fi
}

# need_binary builds onced if it is missing, since only "onced status" can tell the nodes' roles.
need_binary() { [[ -x $bin ]] || build >&2; }

# compile builds a program, which is a package of a module.
compile() {
  # shellcheck source=scripts/env
  . "$root/scripts/env" # only here, as a ready-made binary needs no Go
  [[ -x $root/bin/$1 || $1 == load ]] || say "Building bin/$1: the first time, that may take minutes."
  go_build -C "$2" -o "$root/bin/" "$3" || die "$1 does not build: see above"
}
