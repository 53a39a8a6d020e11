package level

import (
	"fmt"
	"hash/crc32"
	"testing"
)

// released has a checksum of the rows of each level that a release knows. A release adds those of
// its levels.
var released = map[Level]uint32{
	Base:      0xc87f91b9,
	Keyspaces: 0xdeb74b2b,
	Tenants:   0x2f619a11,
	Numbered:  0xd4a288e1,
	Version05: 0xed53083,
	Version06: 0xbec52c4e,
	Version07: 0xd790704c,
	Version08: 0xa2b48eac,
	Version09: 0xfd5d6420,
}

// A row that is copied from its neighbour would tell the cluster that a released version knows
// something new.
func TestReleasedLevelsNeverChange(t *testing.T) {
	for l, want := range released {
		a := table[l]
		got := crc32.ChecksumIEEE(fmt.Append(nil, a.commands, a.fields, a.settings, a.keyspaceOps, a.formats))
		if got != want {
			t.Errorf("level %d has checksum %#x: version %s is released, so add to a level that is not",
				l, got, l.Release())
		}
	}
}

// The catalog's format is how a cluster stores its level, and how an older program notices it.
func TestEveryLevelHasACatalogFormatOfItsOwn(t *testing.T) {
	for l := Base; l <= Top; l++ {
		got, _ := OfFormat("catalog", l.Format("catalog"))
		if got != l || l.Release() == "" || l.Summary() == "" {
			t.Errorf("level %d has the format of level %d, release %q and summary %q", l, got, l.Release(), l.Summary())
		}
	}
}

func TestFieldWithoutALevelCountsAsTop(t *testing.T) {
	type Wishes struct {
		Replication        int
		AuditWrites, Novel bool `record:",optional"`
	}
	for want, w := range map[Level]Wishes{Base: {Replication: 3}, Tenants: {AuditWrites: true}, Top: {Novel: true}} {
		if got := OfFields(&struct{ List []Wishes }{[]Wishes{{}, w}}); got != want {
			t.Errorf("%+v has level %d, want %d", w, got, want)
		}
	}
}
