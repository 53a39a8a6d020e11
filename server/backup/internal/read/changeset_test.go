package read

import (
	"fmt"
	"testing"

	"flotilla/internal/format/mvccwire"
)

func TestOverlappingRangesAreReadOnce(t *testing.T) {
	key := func(k string) mvccwire.KeyRange { return mvccwire.KeyRange{Key: []byte(k)} }
	prefix := func(p string) mvccwire.KeyRange { return mvccwire.PrefixRange([]byte(p)) }
	for want, ranges := range map[string][]mvccwire.KeyRange{
		`[{"\x00" "\x00"}]`:             nil,
		`[{"a" "b"}]`:                   {key("a"), prefix("ab"), prefix("a"), key("ac")},
		`[{"a" "a\x00"} {"b" "b\x00"}]`: {key("b"), key("a"), key("b")},
		`[{"a" "b"} {"\xff" "\x00"}]`:   {key("\xff"), prefix("\xff"), key("\xff1"), prefix("a")},
	} {
		if got := fmt.Sprintf("%q", disjoint(ranges)); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
