// Package cleanenv makes the tests that import it ignore the ONCED_ variables of the shell. Those
// describe the user's own cluster: after the `export ONCED_TLS=…` that scripts/cluster advises, every
// node that a test starts would expect TLS. Package process imports it, so few tests need to.
package cleanenv

import (
	"os"
	"strings"
	"testing"
)

func init() {
	if !testing.Testing() {
		return
	}
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		if strings.HasPrefix(name, "ONCED_") && name != "ONCED_CLIENTS" { // that one selects tests in package clients
			os.Unsetenv(name)
		}
	}
}
