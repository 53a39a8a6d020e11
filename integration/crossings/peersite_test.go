//go:build integration

package crossings

import (
	"context"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	catalogrestore "flotilla/internal/host/restore"
	"flotilla/internal/operator/clusterrestore"
)

// addStandby starts a second site of one node, which follows the first by hand or by declaration.
func (a *accidentSite) addStandby() {
	east := a.newAccidentSite("east", a.happened)
	a.name, a.peer, east.peer = "west", east, a
	a.other, east.other = east.crossing, a.crossing
	east.adoptDisks(a.cluster.Beside(east.options(1, east.addFlags)))
	east.reachLevel()
	if oneOf(a.crossing, false, true) {
		a.note("and a declared standby")
		a.must(east.declareStandby())
	} else {
		a.note("and a follower")
		for _, name := range accidentNames {
			a.must(east.followPeer(name, false))
		}
	}
	time.Sleep(2 * mirrorRound)
}

// declareStandby is `flotilla apply` with the present addresses of the other site.
func (a *accidentSite) declareStandby() error {
	wanted := catalog.Standby{Of: a.peer.urls(), Credentials: a.peer.cluster.StandbyCredentials()}
	return a.try(func(ctx context.Context, c *client.Client) error {
		plan, err := ops.PlanStandby.Call(ctx, c, wanted)
		if err != nil {
			return err
		}
		return errOf(ops.SetStandby.Call(ctx, c, plan.Declared))
	})
}

// followPeer is `keyspace follow --from` with the present addresses of the other site.
func (a *accidentSite) followPeer(name string, anew bool) error {
	from := ops.Source{Endpoints: a.peer.urls(), Credentials: a.credentialsFor(name)}
	return a.tryToName(name, call(ops.Follow, ops.FollowRequest{Keyspace: name, Source: from, Anew: anew}))
}

// restoreFromImage loses all disks of the site, and restores a cluster of one node from the image
// of one. Unless it keeps the addresses, the other site must be told of it.
func (a *accidentSite) restoreFromImage(keepsAddresses bool) {
	image := a.disks[a.withImage()[0]].image
	a.reconnect()
	a.destroy(a.members()...)

	restored := false
	options := a.options(1, func(c *flotilla.Config) {
		c.InitialCluster, c.Groups = nil, 0
		if restored {
			a.addFlags(c)
			return
		}
		restored = true
		a.must(errOf(clusterrestore.Run(a.ctx(), clusterrestore.Request{
			From:          []string{image},
			AcceptLoss:    true,
			WithoutBackup: true,
			Node: catalogrestore.Config{
				Dir:    c.Dir,
				NodeID: c.NodeID,
				Nodes:  map[flotilla.NodeID]string{c.NodeID: c.Listen},
				TLS:    c.TLS,
			},
		})))
	})
	if !keepsAddresses {
		a.note("at new addresses")
		options.Replaces = nil
	}
	a.adoptDisks(a.cluster.Beside(options))
	time.Sleep(2 * mirrorRound)
}

func hasPeer(a *accidentSite) bool { return a.peer != nil && a.runs() }

// siteAccidents need two sites.
var siteAccidents = []accident{
	{"declare the standby", whenever(6, hasPeer), func(a *accidentSite) {
		_ = a.declareStandby()
		time.Sleep(2 * mirrorRound)
	}},
	{"follow", whenever(4, hasPeer), func(a *accidentSite) {
		name, anew := a.drawName(), oneOf(a.crossing, false, true)
		a.note("--anew=%t", anew)
		_ = a.followPeer(name, anew)
	}},
	{"switch", whenever(4, hasPeer), func(a *accidentSite) {
		request := ops.SwitchRequest{Keyspace: a.drawName(), IgnoreWriters: true, SourceLost: oneOf(a.crossing, false, true)}
		a.note("--source-lost=%t", request.SourceLost)
		_ = a.try(func(ctx context.Context, c *client.Client) error { return switchLink(ctx, c, request) })
	}},
	{"cut or reconnect the sites", whenever(3, hasPeer), func(a *accidentSite) {
		a.wan.setCut(!a.wan.isCut())
		a.note("cut=%t", a.wan.isCut())
	}},
}
