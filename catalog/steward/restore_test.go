package steward

import (
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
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

func TestTemporaryNamesOfLongNamesAreValid(t *testing.T) {
	for _, name := range []string{"a", strings.Repeat("x", 63), "a" + strings.Repeat("-", 61) + "z"} {
		for _, derived := range []string{successorName(name), derivedName(name, "-replaced-9223372036854775807")} {
			testenv.NoError(t, catalog.CheckKeyspaceName(derived))
		}
	}
}
