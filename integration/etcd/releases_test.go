package etcd

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/testutil/testenv"
)

// release is a version of etcd, such as "3.5". Releases can be compared with <.
type release string

const (
	etcd34 release = "3.4"
	etcd35 release = "3.5"
	etcd36 release = "3.6"
	etcd37 release = "3.7"
)

var builds = map[release]*rig.Program{
	etcd34: rig.DebianEtcd,
	etcd35: rig.Etcd35,
	etcd36: rig.Etcd36,
	etcd37: rig.Etcd,
}

var releasesFlag = flag.String(
	"releases",
	"",
	"the releases of etcd to compare with, such as 3.5,3.7; by default 3.7, and with the tag long 3.4 to 3.7",
)

// releases are those with which this run compares. TestMain sets them.
var releases []release

// chooseReleases returns the releases that the flags and the build tags ask for.
func chooseReleases() (chosen []release, err error) {
	if *releasesFlag == "" {
		if testenv.Quick() || subject == rig.Etcd {
			return []release{etcd37}, nil
		}
		return []release{etcd34, etcd35, etcd36, etcd37}, nil
	}
	for name := range strings.SplitSeq(*releasesFlag, ",") {
		if builds[release(name)] == nil {
			return nil, fmt.Errorf("-releases: there is no build of etcd %q", name)
		}
		chosen = append(chosen, release(name))
	}
	return chosen, nil
}

// besideEachRelease runs a comparison once for each release, side by side.
//
// It leaves out 3.4, which only TestWhereReleasesDiffer asks. Debian's 3.4.23 reports the progress
// of watches that still lag, so a comparison could not tell when it has all their events.
func besideEachRelease(t *testing.T, compare func(*testing.T, release)) {
	t.Parallel()
	for _, r := range slices.DeleteFunc(slices.Clone(releases), func(r release) bool { return r == etcd34 }) {
		t.Run(string(r), func(t *testing.T) {
			t.Parallel()
			compare(t, r)
		})
	}
}
