package snapshotstream

import (
	"errors"
	"slices"
	"testing"

	"flotilla/raft/wire"
)

// TestPlan: what a start does with each kind of leftover.
func TestPlan(t *testing.T) {
	at := layout{"/data"}
	head := func(i wire.Index) Header {
		h := Header{State: stateAt(4, i), BodyLength: 10, ChunkSize: MinChunk}
		h.ID[0] = byte(i)
		return h
	}
	path := func(i wire.Index, as string) string {
		h := head(i)
		return at.file(&h, as)
	}
	part := func(i wire.Index, as string) string {
		h := head(i)
		return at.partial(&h, as)
	}
	snap := func(i wire.Index) Listed { return Listed{Group: 4, Path: path(i, snapSuffix), Header: head(i)} }
	staged := func(i wire.Index, state checkpointState) partialFiles {
		return partialFiles{
			header:         head(i),
			checkpoint:     checkpoint{state: state},
			partPath:       part(i, partSuffix),
			checkpointPath: part(i, checkpointSuffix),
		}
	}
	bad := snap(7)
	bad.Err = errors.New("corrupt")
	for _, c := range []struct {
		name string
		has  dirContents
		want []string // kind's first letter, blank, path
	}{
		{"nothing", dirContents{}, nil},
		{
			"two and a part that is newer",
			dirContents{snaps: []Listed{snap(5), snap(6)}, partials: []partialFiles{staged(7, receiving)}},
			nil,
		},
		{"half made", dirContents{temps: []string{path(7, tmpSuffix)}}, []string{"r " + path(7, tmpSuffix)}},
		{"strays", dirContents{orphans: []string{part(7, checkpointSuffix)}}, []string{"r " + part(7, checkpointSuffix)}},
		{"three", dirContents{snaps: []Listed{snap(5), snap(6), snap(7)}}, []string{"r " + path(5, snapSuffix)}},
		{
			"sealed",
			dirContents{snaps: []Listed{snap(5), snap(6)}, partials: []partialFiles{staged(7, sealed)}},
			[]string{"a " + part(7, partSuffix), "r " + part(7, checkpointSuffix), "r " + path(5, snapSuffix)},
		},
		{
			"sealed and there already",
			dirContents{snaps: []Listed{snap(7)}, partials: []partialFiles{staged(7, sealed)}},
			[]string{"r " + part(7, checkpointSuffix), "r " + part(7, partSuffix)},
		},
		{
			"overtaken",
			dirContents{snaps: []Listed{snap(8)}, partials: []partialFiles{staged(7, receiving)}},
			[]string{"r " + part(7, checkpointSuffix), "r " + part(7, partSuffix)},
		},
		{
			"two parts",
			dirContents{partials: []partialFiles{staged(8, receiving), staged(7, receiving)}},
			[]string{"r " + part(7, checkpointSuffix), "r " + part(7, partSuffix)},
		},
		{
			"a part beside a newer sealed one",
			dirContents{partials: []partialFiles{staged(7, receiving), staged(8, sealed)}},
			[]string{"a " + part(8, partSuffix), "r " + part(8, checkpointSuffix), "r " + part(7, checkpointSuffix), "r " + part(7, partSuffix)},
		},
		{
			"damaged, and the whole of it was received again",
			dirContents{
				snaps:    []Listed{snap(6), bad},
				setAside: []Listed{{Group: 4, Path: path(3, badSuffix)}},
				partials: []partialFiles{staged(7, sealed)},
			},
			[]string{"r " + path(3, badSuffix), "s " + path(7, snapSuffix), "a " + part(7, partSuffix), "r " + part(7, checkpointSuffix)},
		},
	} {
		var got []string
		for _, s := range plan(&c.has, at) {
			got = append(got, map[StepKind]string{StepRemove: "r ", StepAdopt: "a ", StepSetAside: "s "}[s.Kind]+s.Path)
			if s.String() == "" || s.Why == "" {
				t.Errorf("%s: %+v says nothing", c.name, s)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s:\n got %q\nwant %q", c.name, got, c.want)
		}
	}
}
