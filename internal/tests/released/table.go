package released

import "slices"

// Release is a row of the table of releases.
type Release struct {
	Version string
	Commit  string
	Format  int // its data format
	Level   int // its highest feature level
}

// All has every release, the oldest first. It is the only list of releases: the upgrade tests read it,
// and `scripts/test api` and fsm/testdata/released/make take commits from this file.
var All = []Release{
	{"0.1.0", "aca1756467c11698a636129b44cf2e3505c51d3b", 1, 1},
	{"0.2.0", "d41d56282a9d23fd356dc3c9e24d009720466547", 2, 2},
	{"0.3.0", "edd973022f8e98717e05987698f6d7f72903b17e", 3, 5},
	{"0.4.0", "9b18b41340a475c3558c77d9a69e20d41d416499", 4, 6},
	{"0.5.0", "4668e5bf7d9dcecd4e060a9b56d2ce7deb2136d4", 5, 7},
	{"0.6.0", "34cd9b12269e0fae90f465abec50490be96884e0", 6, 8},
	{"0.7.0", "719365d2eb707955395304177e2e64e43ff57e41", 6, 8},
	{"0.8.0", "d6dc717a31e2eeb2e0dd73d4a732aab3ec2e1f85", 6, 8},
	{"0.9.0", "8a258bee8327f21550fe4314018dea0838a68964", 6, 8},
	{"0.10.0", "0492fc600350ca712f6425ecc991a41e2e62b581", 6, 8},
	{"0.11.0", "f68261d7e4183e1ccd00c2682f946bd322b5b218", 6, 8},
	{"0.12.0", "651824aeaa11a9a743e18604ddf95d383a68922a", 6, 8},
	{"0.13.0", "dbe138634d2217048023209b47251c42686998d5", 6, 8},
	{"0.14.0", "89c1ee2f8d76c50e9dfa5b5219fe06756aa21f81", 6, 8},
	{"0.15.0", "ff4fa9536f91edb366fc3437f5125910a3c3ec3b", 6, 8},
	{"0.16.0", "b2343e769ce30578bf412d4d132a31de71e7b57b", 6, 8},
	{"0.17.0", "e49317c02a6fdcfccf32b4e17429b1fe26f93436", 6, 8},
	{"0.18.0", "6292119b8fcaf57d71fc6012b535467778f35ae5", 6, 8},
	{"0.19.0", "69e971cca8edc125ed22ce36f2d85b71ed94687a", 7, 9},
}

// Last returns the latest release.
func Last() Release { return All[len(All)-1] }

// Milestones returns the first release of each data format, and the last release.
func Milestones() []Release {
	first := slices.CompactFunc(slices.Clone(All), func(a, b Release) bool { return a.Format == b.Format })
	return slices.Compact(append(first, Last()))
}

// Named returns the release with this version.
func Named(version string) Release {
	i := slices.IndexFunc(All, func(r Release) bool { return r.Version == version })
	if i < 0 {
		panic("internal/tests/released/table.go has no release " + version)
	}
	return All[i]
}
