//go:build integration

package server

import (
	"fmt"
	"testing"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// A client prefers the leader of group 0, which it may know only from the routes.
func TestASurveyComesAlsoFromANodeThatIsNoEndpoint(t *testing.T) {
	f := newRealCluster(t, 1, 2, 3)
	f.start(Config{}, 1, 2, 3)
	f.await(1, protocol.Healthy)
	clients := map[wire.NodeID]*client.Client{}
	for id, n := range f.Nodes {
		c, err := client.Dial(t.Context(), client.Config{
			Endpoints: []string{f.Addrs[id]},
			TLS:       n.host.TLS().DialNode(protocol.ALPN, wire.NoNode),
		})
		orFatal(t, err)
		defer c.Close()
		clients[id] = c
	}

	until(t, func() (seen string) {
		for endpoint, c := range clients {
			st, err := c.Survey(t.Context())
			if err == nil && st.Node != endpoint && st.Verdict != "" {
				return ""
			}
			seen += fmt.Sprintf("endpoint %d: verdict %q from node %d, %v; ", endpoint, st.Verdict, st.Node, err)
		}
		return seen
	})
}
