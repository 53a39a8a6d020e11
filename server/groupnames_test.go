package server

import (
	"slices"
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/client/protocol"
)

func TestSurveyHasTheNamesOfGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startAuditedNode(t)
		_, err := n.Host.Admin().EnsureNamedGroup(t.Context(), "orders/17", flotilla.GroupSpec{})
		orFatal(t, err)
		native, err := n.dial(readOnly).Survey(t.Context())
		orFatal(t, err)

		for way, st := range map[string]*protocol.Status{"native": &native, "HTTP": n.Server.survey()} {
			var names []string
			for _, g := range st.Groups {
				names = append(names, g.Name)
			}
			if want := []string{"", "", "orders/17"}; !slices.Equal(names, want) {
				t.Errorf("%s: the groups have the names %q, want %q", way, names, want)
			}
		}
	})
}
