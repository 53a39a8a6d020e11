package starts

import (
	"math"
	"reflect"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

func TestGoldenRecords(t *testing.T) {
	start := wire.Start{Generation: math.MaxUint64, Incarnation: 300, Boot: 1 << 40, Commits: 2}
	for name, r := range map[string]Record{
		"empty": {},
		"full":  {own: []wire.Start{start, {}}, peers: map[wire.NodeID]wire.Start{300: start, 2: {Generation: 1}}, reverted: "why"},
	} {
		testenv.Golden(t, name, r.Encode())
		if got, err := Decode(r.Encode()); err != nil || !reflect.DeepEqual(got, r) {
			t.Errorf("%s is read as %+v, %v", name, got, err)
		}
	}
}
