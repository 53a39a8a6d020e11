package limitadvice

import (
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/mvcc/etcdfile"
)

func TestAdviceNamesWhatTheClusterCanDo(t *testing.T) {
	for _, c := range []struct {
		own     catalog.GroupSettings
		largest etcdfile.Largest
		want    string // the end of the warning, or "" for none
	}{
		{catalog.GroupSettings{}, etcdfile.Largest{RevisionPuts: 129}, "set shop max-txn-ops 129`"},
		{catalog.GroupSettings{}, etcdfile.Largest{RevisionPuts: 1 << 20}, "set shop max-txn-ops 65536`"},
		{catalog.GroupSettings{MaxTxnOps: 129}, etcdfile.Largest{RevisionPuts: 129}, ""},
		{catalog.GroupSettings{}, etcdfile.Largest{RevisionBytes: 2 << 20}, "set shop max-request-bytes 2560KiB`"},
		{catalog.GroupSettings{}, etcdfile.Largest{RevisionBytes: 4000 << 10}, "max-request-bytes 4095KiB`"},
		{catalog.GroupSettings{}, etcdfile.Largest{RevisionBytes: 5 << 20}, "4095KiB`, which takes at most 4095KiB"},
		{catalog.GroupSettings{MaxRequestBytes: 3 << 20}, etcdfile.Largest{RevisionBytes: 2 << 20}, ""},
	} {
		v := &catalog.View{
			Upgraded:  true,
			Finalized: level.Top,
			Groups:    []catalog.Group{{}, {ID: 1, Name: "shop", Settings: c.own}},
			Names:     []catalog.Keyspace{{Name: "shop", Group: 1}},
		}
		got := strings.Join(Of(v, "shop", 3<<19, 128).Excess(c.largest), "; ")
		if !strings.HasSuffix(got, c.want) || (c.want == "" && got != "") {
			t.Errorf("%+v gives %q", c, got)
		}
	}
}
