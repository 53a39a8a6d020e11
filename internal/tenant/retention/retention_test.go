package retention

import (
	"strings"
	"testing"

	"flotilla/catalog"
)

func TestValuesAreStoredAndShownAsTheyAreRead(t *testing.T) {
	for value, want := range map[string]string{
		"off": "off", "1h": "1h", "90m": "1h30m", "10s": "10s", "1d": "24h", "168h": "7d", "3650d": "3650d", "1": "1", "10000": "10000",
		"": "", "0": "", "0s": "", "-1": "", "-1h": "", "1500ms": "", "3651d": "", "99999999d": "", "d": "", "none": "", "1000000000001": "",
	} {
		got := ""
		if p, err := Parse(value); err == nil {
			w := catalog.Wishes{HistorySeconds: 5, HistoryRevisions: 5}
			p.Store(&w)
			if stored, set := Stored(w); set {
				got = stored.String()
			}
		}
		if got != want {
			t.Errorf("%q gives %q, want %q", value, got, want)
		}
	}
}

func TestLossIsNamedWheneverLessMayBeKept(t *testing.T) {
	for _, c := range []struct{ keyspace, was, next, cluster, want string }{
		{"a", "default", "1h", "unset", "keyspace a then keeps only the last 1h"},
		{"a", "default", "2h", "1h", ""},
		{"a", "off", "default", "1h", "the last 1h"},
		{"a", "off", "default", "unset", "--etcd-auto-compaction-retention"},
		{"a", "1h", "5000", "off", "5000 earlier revisions"},
		{"a", "5000", "7d", "off", "the last 7d"},
		{"a", "1h", "off", "1h", ""},
		{"a", "1h", "soon", "1h", ""},
		{"", "2h", "1h", "", "every keyspace without"},
		{"", "unset", "default", "", ""},
	} {
		if got := Loss(c.keyspace, c.was, c.next, c.cluster); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%+v: %q", c, got)
		}
	}
}
