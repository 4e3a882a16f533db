# shellcheck shell=bash
# Runs the go command for the checks of scripts/test, and condenses the output of go test.

# roomy runs a command that collects garbage less often, and so needs less CPU time. It
# is not for tests, since onced itself heeds GOGC.
roomy() { GOGC=300 "$@"; }

go_files() { find . -name '.?*' -prune -o -name '*.go' -print; }

# The product, its tools, and examples that need a database or frameworks.
other_modules=(tools examples/payments examples/frameworks examples/ledger)
modules=(. "${other_modules[@]}")

# each_module runs a command in each module, since ./... stays within one. A module
# without packages is an error.
each_module() {
  local module status=0
  for module in "${modules[@]}"; do
    (
      cd "$module" || exit 1
      [[ -n $(go list ./...) ]] || { echo "no package was seen in $module"; exit 1; }
      "$@"
    ) || status=$?
  done
  return $status
}

# download_modules fetches what the product's tests and the quick start need. If that fails, the check that
# needs the module says why.
download_modules() { { go list -deps -test ./... && go list -C tools -deps ./cmd/onced-chaos; } >/dev/null 2>&1; }

# with_race runs a command that builds with the race detector, which needs a C compiler. The C
# code itself need not be fast.
with_race() {
  provide gcc gcc libc6-dev || {
    echo "gcc is missing, which the race detector needs: install it (apt-get install gcc libc6-dev)"
    return 1
  }
  CGO_ENABLED=1 CGO_CFLAGS=-O0 "$@"
}

# packages runs the tests of this module. For each package it prints the time, or what
# failed and the command that repeats just that.
packages() {
  local line name package took module again="go test" names='' ran=''
  module=$(go list -m)
  if [[ $PWD != "$root" ]]; then again+=" -C ${PWD#"$root"/}"; fi
  if [[ $1 == -race ]]; then again+=" -race"; fi
  # Programs that the tests build are built without C, as everywhere else.
  local start='env -u GOGC CGO_ENABLED=0'
  # A test cuts the power of a disk. If another namespace has a copy of its mount, the disk
  # stays in use. So the tests get a mount namespace of their own.
  if [[ $(id -u) == 0 ]] && unshare --mount true 2>/dev/null; then start="unshare --mount $start"; fi
  # The timeout is for tests that hang. With empty caches and beside other checks, a package may need more than Go's 10 minutes.
  roomy env ${scratch[@]+"${scratch[@]}"} go test -timeout 30m -vet=off -shuffle=on -exec "$start" "$@" 2>&1 | {
    while IFS= read -r line; do
      case $line in
        "ok "*)
          read -r _ package took _ <<<"$line"
          tell "     ${package#*/*/*/} $took"
          ran=1
          ;;
        FAIL$'\t'*)
          read -r _ package took <<<"$line"
          if [[ -n $names ]]; then names=" -run '^(${names#|})\$'"; fi
          fail "${package#*/*/*/} $took, again: $again$names .${package#"$module"}"
          names='' ran=1
          ;;
        "?"* | FAIL) ;;
        "go: "*) echo "$line" ;;
        *)
          if [[ $line == "--- FAIL: "* ]]; then
            read -r _ _ name _ <<<"$line"
            names+="|$name"
          elif [[ $line =~ ^$'\t\t'(Test[^/ ]*)[^\ ]*\ \( ]]; then # still running at the time limit
            names+="|${BASH_REMATCH[1]}"
          fi
          tell "     $line"
          ;;
      esac
    done
    [[ -n $ran ]] || { echo "no test ran" && false; }
  }
}

# use_memory puts the files of Go tests into the directory $1 in memory, if 4 GiB are free there. A sync then
# costs nothing, and a disk that is busy with builds causes no elections. The check chaos uses the disk.
use_memory() {
  local free
  scratch=()
  free=$(df -Pk /dev/shm 2>/dev/null | awk 'NR == 2 { print $4 }')
  if ((${free:-0} > 4 << 20)) &&
    mkdir -m 1777 "$1" && cp "$(type -P true)" "$1" && "$1/true"; then # it may be mounted noexec
    scratch=(TMPDIR="$1" GOTMPDIR="$1")
  fi
}
