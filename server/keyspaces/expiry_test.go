package keyspaces

import (
	"slices"
	"testing"
	"time"

	"flotilla/catalog"
)

func TestOnlyKeyspacesPastTheirEndExpire(t *testing.T) {
	suspended := catalog.Access{Suspended: true}
	v := &catalog.View{
		Groups: []catalog.Group{
			{ID: 1, Name: "live"},
			{ID: 2, Name: "past", Until: 99, Access: suspended},
			{ID: 3, Name: "kept", Until: 101, Access: suspended},
			{ID: 4, Name: "resumed", Until: 99},
		},
	}
	if got := dueDiscards(v, time.Unix(100, 0)); !slices.Equal(got, []catalog.Discard{{ID: 2, Name: "past"}}) {
		t.Errorf("%v", got)
	}
}
