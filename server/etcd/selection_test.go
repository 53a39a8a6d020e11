package etcd

import (
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/catalog"
	"flotilla/quictransport/pki"
)

func TestSelectKeyspace(t *testing.T) {
	// The keyspaces a and b exist, "gone" was deleted, and "lb" never was one.
	view := &catalog.View{
		Names:  []catalog.Keyspace{{Name: "a", Group: 1}, {Name: "b", Group: 2}},
		Groups: []catalog.Group{{Access: catalog.Access{Former: []string{"gone"}}}},
	}
	admin := pki.AllRights()
	tenant := pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "a"}
	metrics := pki.Rights{Scope: pki.ScopeMetrics}
	errMetrics := status.Error(codes.PermissionDenied, "flotilla: "+metrics.Refusal("use a keyspace"))
	foreign := func(host, login, bound string, trustedBy ...flotilla.GroupID) selectors {
		return selectors{foreign: true, host: host, login: login, boundKeyspace: bound, trustedBy: trustedBy}
	}
	for name, c := range map[string]struct {
		in   selectors
		want selection
		err  error
	}{
		"nothing named":                   {selectors{rights: admin}, selection{name: "default"}, nil},
		"no certificate":                  {selectors{}, selection{name: "default"}, nil},
		"host":                            {selectors{rights: admin, host: "b"}, selection{name: "b", host: "b"}, nil},
		"unknown host may be mistyped":    {selectors{rights: admin, host: "lb"}, selection{name: "lb", host: "lb"}, nil},
		"login":                           {selectors{login: "b"}, selection{name: "b"}, nil},
		"login and host agree":            {selectors{host: "b", login: "b"}, selection{name: "b", host: "b"}, nil},
		"login and host differ":           {selectors{host: "a", login: "b"}, selection{host: "a"}, errTwoKeyspaces},
		"login under an unknown host":     {selectors{host: "lb", login: "b"}, selection{name: "b"}, nil},
		"login under a deleted host":      {selectors{host: "gone", login: "b"}, selection{host: "gone"}, errTwoKeyspaces},
		"login under a certified host":    {selectors{host: "lb", hostIsCertain: true, login: "b"}, selection{host: "lb"}, errTwoKeyspaces},
		"tenant":                          {selectors{rights: tenant}, selection{name: "a"}, nil},
		"tenant under another host":       {selectors{rights: tenant, host: "b"}, selection{name: "a"}, nil},
		"tenant with its own login":       {selectors{rights: tenant, login: "a"}, selection{name: "a"}, nil},
		"tenant with another login":       {selectors{rights: tenant, login: "b"}, selection{}, errTwoKeyspaces},
		"metrics certificate":             {selectors{rights: metrics, login: "a"}, selection{}, errMetrics},
		"foreign goes home":               {foreign("", "", "b", 1, 2), selection{name: "b", id: 2}, nil},
		"foreign host beats home":         {foreign("a", "", "b", 1, 2), selection{name: "a", id: 1, host: "a"}, nil},
		"foreign login beats home":        {foreign("", "a", "b", 1, 2), selection{name: "a", id: 1}, nil},
		"foreign login and host differ":   {foreign("a", "b", "a", 1, 2), selection{host: "a"}, errTwoKeyspaces},
		"foreign host does not trust":     {foreign("b", "", "a", 1), selection{host: "b"}, errNotTrusted},
		"foreign login does not trust":    {foreign("", "b", "a", 1), selection{}, errNotTrusted},
		"foreign, unknown host, one":      {foreign("lb", "", "a", 1), selection{name: "a", id: 1}, nil},
		"foreign, unknown host, several":  {foreign("lb", "", "a", 1, 2), selection{host: "lb"}, errNotTrusted},
		"foreign under a deleted host":    {foreign("gone", "", "a", 1), selection{host: "gone"}, errNotTrusted},
		"foreign, trusted by none":        {foreign("", "", ""), selection{}, errNotTrusted},
		"foreign, no home, trusted once":  {foreign("", "", "", 1), selection{}, errNoBoundKeyspace},
		"foreign, no home, trusted twice": {foreign("", "", "", 1, 2), selection{}, errTrustedBySeveral},
		"foreign, home gone, two others":  {selectors{foreign: true, isBound: true, trustedBy: []flotilla.GroupID{1, 2}}, selection{}, errNoBoundKeyspace},
	} {
		if got, err := selectKeyspace(view, c.in); got != c.want || fmt.Sprint(err) != fmt.Sprint(c.err) {
			t.Errorf("%s: got %+v, %v; want %+v, %v", name, got, err, c.want, c.err)
		}
	}
}
