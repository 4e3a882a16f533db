package main

import (
	"fmt"
	"regexp"
	"runtime"
	"runtime/debug"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/cmd/onced/internal/console"
)

// version is the release that is built from this source.
const version = "0.20.0"

// commit is set by scripts/release, which builds outside of a repository.
var commit string

type versionCmd struct{}

func (versionCmd) Run(s *console.Session) error {
	return s.Printf("onced %s (%s)\n", version, builtWith())
}

// builtWith returns the commit if it is known, Go's version and the platform.
func builtWith() string {
	built := fmt.Sprintf("%s, %s/%s", runtime.Version(), runtime.GOOS, runtime.GOARCH)
	if commit := builtFrom(); commit != "" {
		return "commit " + commit + ", " + built
	}
	return built
}

func buildInfo() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "onced_build_info", Help: "Always 1. The labels give the onced version, the commit and the Go version.",
		ConstLabels: prometheus.Labels{"version": version, "revision": builtFrom(), "goversion": runtime.Version()},
	}, func() float64 { return 1 })
}

// builtFrom returns the commit that the program was built from, or "".
func builtFrom() string {
	info, ok := debug.ReadBuildInfo()
	if commit != "" || !ok {
		return commit
	}
	return commitOf(info)
}

// pseudoVersion matches a version that ends with a commit, as Go gives to builds from a repository
// or module proxy.
var pseudoVersion = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{12}(\+dirty)?)`)

// commitOf returns the commit in the build info, with "+dirty" if files were changed. It returns ""
// if there is none, or if the version is a release.
func commitOf(info *debug.BuildInfo) string {
	if m := pseudoVersion.FindStringSubmatch(info.Main.Version); m != nil {
		return m[1]
	}
	return ""
}
