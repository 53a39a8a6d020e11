package archive

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

func TestGoldenManifests(t *testing.T) {
	for name, m := range map[string]Manifest{
		"small": {ClusterID: wire.ClusterID{1}, Cluster: "a", Saved: time.Unix(0, 0).UTC()},
		"large": {wire.ClusterID{1, 2}, strings.Repeat("a", maxName), wire.MaxNumber, time.Unix(1<<33, 0).UTC(), "v1.2.3"},
	} {
		b := appendHeader(nil, &m)
		testenv.Golden(t, name, b)
		if got, err := readHeader(bytes.NewReader(b)); err != nil || got != m {
			t.Errorf("%s is read as %+v, %v", name, got, err)
		}
	}
}
