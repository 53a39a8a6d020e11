package etcd

import (
	"errors"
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
	type result struct {
		name string
		id   flotilla.GroupID
		host string
	}
	for name, c := range map[string]struct {
		in   selectors
		want result
		err  error
	}{
		"nothing named":                   {selectors{rights: admin}, result{name: "default"}, nil},
		"no certificate":                  {selectors{}, result{name: "default"}, nil},
		"host":                            {selectors{rights: admin, host: "b"}, result{name: "b", host: "b"}, nil},
		"unknown host may be mistyped":    {selectors{rights: admin, host: "lb"}, result{name: "lb", host: "lb"}, nil},
		"login":                           {selectors{login: "b"}, result{name: "b"}, nil},
		"login and host agree":            {selectors{host: "b", login: "b"}, result{name: "b", host: "b"}, nil},
		"login and host differ":           {selectors{host: "a", login: "b"}, result{host: "a"}, errTwoKeyspaces},
		"login under an unknown host":     {selectors{host: "lb", login: "b"}, result{name: "b"}, nil},
		"login under a deleted host":      {selectors{host: "gone", login: "b"}, result{host: "gone"}, errTwoKeyspaces},
		"login under a certified host":    {selectors{host: "lb", hostIsCertain: true, login: "b"}, result{host: "lb"}, errTwoKeyspaces},
		"tenant":                          {selectors{rights: tenant}, result{name: "a"}, nil},
		"tenant under another host":       {selectors{rights: tenant, host: "b"}, result{name: "a"}, nil},
		"tenant with its own login":       {selectors{rights: tenant, login: "a"}, result{name: "a"}, nil},
		"tenant with another login":       {selectors{rights: tenant, login: "b"}, result{}, errTwoKeyspaces},
		"tenant with another path":        {selectors{rights: tenant, path: "b"}, result{}, errTwoKeyspaces},
		"login with another path":         {selectors{login: "a", path: "b"}, result{}, errTwoKeyspaces},
		"path in place of the host":       {selectors{rights: admin, host: "a", path: "b"}, result{name: "b"}, nil},
		"metrics certificate":             {selectors{rights: metrics, login: "a"}, result{}, errMetrics},
		"foreign goes home":               {foreign("", "", "b", 1, 2), result{name: "b", id: 2}, nil},
		"foreign host beats home":         {foreign("a", "", "b", 1, 2), result{name: "a", id: 1, host: "a"}, nil},
		"foreign login beats home":        {foreign("", "a", "b", 1, 2), result{name: "a", id: 1}, nil},
		"foreign login and host differ":   {foreign("a", "b", "a", 1, 2), result{host: "a"}, errTwoKeyspaces},
		"foreign host does not trust":     {foreign("b", "", "a", 1), result{host: "b"}, errNotTrusted},
		"foreign login does not trust":    {foreign("", "b", "a", 1), result{}, errNotTrusted},
		"foreign, unknown host, one":      {foreign("lb", "", "a", 1), result{name: "a", id: 1}, nil},
		"foreign, unknown host, several":  {foreign("lb", "", "a", 1, 2), result{host: "lb"}, errNotTrusted},
		"foreign under a deleted host":    {foreign("gone", "", "a", 1), result{host: "gone"}, errNotTrusted},
		"foreign, trusted by none":        {foreign("", "", ""), result{}, errNotTrusted},
		"foreign, no home, trusted once":  {foreign("", "", "", 1), result{}, errNoHome},
		"foreign, no home, trusted twice": {foreign("", "", "", 1, 2), result{}, errNoHome},
		"foreign, home gone, two others":  {selectors{foreign: true, isBound: true, trustedBy: []flotilla.GroupID{1, 2}}, result{}, errNoBoundKeyspace},
	} {
		chosen, err := selectKeyspace(view, c.in)
		if got := (result{chosen.keyspace, chosen.id, chosen.host}); got != c.want || !errors.Is(err, c.err) {
			t.Errorf("%s: got %+v, %v; want %+v, %v", name, got, err, c.want, c.err)
		}
	}
}
