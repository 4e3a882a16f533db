# shellcheck shell=bash
# The checks of scripts/test that read or compile the code, and do not run it.

check_format() {
  local unformatted
  unformatted=$(go_files | xargs gofmt -l) || return 1
  [[ -z $unformatted ]] || {
    echo "not formatted, run gofmt -w:"
    echo "$unformatted"
    return 1
  }
}

check_vet() { each_module roomy go vet ./...; }

# The tools use packages of the product. Their dependencies must have the versions that
# ship. Everything is compiled here. The tests link the programs.
check_build() {
  awk '
    FNR == NR { if ($2 ~ /^v[0-9]/) ships[$1] = $2; next }
    $1 in ships && $2 != ships[$1] { print "tools/go.mod requires " $1 " " $2 ", and go.mod " ships[$1]; bad = 1 }
    END { exit bad }' go.mod tools/go.mod && each_module roomy go list -export ./... >/dev/null
}

# The simulation runs these packages as WebAssembly.
check_wasip1() { GOOS=wasip1 GOARCH=wasm roomy go build ./fsm ./cluster ./api; }

# "scripts/chaos failover" also runs on macOS.
check_darwin() (
  export GOOS=darwin GOARCH=arm64
  cd tools && roomy go vet ./cmd/onced-chaos ./chaos/... && roomy go build -o /dev/null ./cmd/onced-chaos
)

check_staticcheck() {
  local staticcheck
  staticcheck=$(tool staticcheck honnef.co/go/tools/cmd/staticcheck $staticcheck_version) || return 1
  each_module roomy "$staticcheck" ./...
}

# The rules of these two are tables in internal/tests/layout.
check_imports() { roomy go test -vet=off -run '^TestImports' ./internal/tests/layout; }
check_purity() { go test -vet=off -run '^TestPure' ./internal/tests/layout; }

check_shellcheck() {
  provide shellcheck shellcheck || {
    echo "shellcheck is not installed, and only root can install it here"
    return $not_run
  }
  local scripts=(.ci/run) file
  for file in scripts/*; do
    if [[ -f $file ]] && head -n 1 "$file" | grep -qE '^#!.*bash|^# shellcheck shell='; then scripts+=("$file"); fi
  done
  shellcheck --external-sources --check-sourced "${scripts[@]}" # that includes scripts/lib
}

# A vulnerability in the product fails the check. One in the tools, which are not shipped, is only printed.
#
# The standard library that counts is the one that releases link, not the installed one. GOVERSION makes
# govulncheck look up that version, while it follows the calls in the installed Go.
check_vulnerabilities() {
  local pinned out status module
  pinned=$(sed -n 's/^pinned_go=//p' "$root/scripts/release")
  for module in . tools; do # users do not install the examples
    out=$(GOVERSION=$pinned scan $module ./...)
    status=$?
    echo "$out"
    case $status:$module in
      0:*) ;;
      "$no_database":*) return $not_run ;;
      "$vulnerable":tools) tell "Warning: the tools, which are not shipped, have vulnerabilities: update tools/go.mod."$'\n'"$out" ;;
      "$vulnerable":*)
        echo "update the module in go.mod, or for the standard library, pinned_go in scripts/release"
        return 1
        ;;
      *) return 1 ;;
    esac
  done
}

# Programs that use package client of the last release must still compile, unless they use a name that it calls deprecated.
check_api() {
  local apidiff release dir=$results/last-release broken
  release=$(grep -oE '[0-9a-f]{40}' internal/tests/released/table.go | tail -n 1)
  git cat-file -e "$release" 2>/dev/null || {
    echo "it needs Git, and a clone with the whole history that belongs to this user"
    return $not_run
  }
  apidiff=$(tool apidiff golang.org/x/exp/cmd/apidiff $apidiff_version) || return 1
  mkdir "$dir" && git archive "$release" | tar -x -C "$dir" && (cd "$dir" && "$apidiff" -w "$dir.api" ./client) || return 1
  broken=$("$apidiff" -incompatible "$dir.api" ./client) || return 1
  if grep . <<<"$broken"; then
    echo "these changes break programs that use the release $release"
    return 1
  fi
}

# Every patch in tools/mutants must still apply. scripts/mutants checks that the tests
# find the bugs.
check_mutants() {
  git rev-parse --git-dir >/dev/null 2>&1 || {
    echo "it needs Git, and a clone that belongs to this user"
    return $not_run
  }
  scripts/mutants --check
}
