package client

import (
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

func TestAConnectionMovesToTheRenewedCertificateAndEndsNoCall(t *testing.T) {
	slow := func(node wire.NodeID, q *protocol.Request) *protocol.Reply {
		if q.Kind == protocol.KindStatus {
			time.Sleep(8 * time.Second) // across the move, which comes at about 29 s
		}
		return success(node, 1, q)
	}
	withFakeCluster(t, "one node", 1, slow, func(s *fakeCluster) {
		issue := func(validity time.Duration) *pki.Credentials {
			return must(must(s.ca.IssueClient("test", validity)).Credentials())
		}
		source, renewed := pki.NewSource(issue(40*time.Second)), issue(time.Hour)
		cfg := s.config(1)
		cfg.TLS = source.DialNodeAcrossReloads(protocol.ALPN, wire.NoNode)
		c := must(Dial(s.ctxWithTimeout(time.Second), cfg))
		defer c.Close()
		old := c.peer(addressOf(1)).connected()

		time.Sleep(26 * time.Second)
		if err := source.Swap(renewed); err != nil {
			s.Fatal(err)
		}
		q := &protocol.Request{Kind: protocol.KindStatus, Timeout: protocol.MaxTimeout}
		if _, _, err := old.call(s.Context(), wire.MetadataGroup, q); err != nil {
			s.Errorf("the call under way has failed: %v", err)
		}

		time.Sleep(2 * drainInterval)
		now := c.peer(addressOf(1)).connected()
		if now == nil || !now.shown.Equal(renewed.Certificate.Leaf) || !old.failed.Load() {
			s.Errorf("the client has not moved; the old connection has ended: %v", old.failed.Load())
		}
	})
}
