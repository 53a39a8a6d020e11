package server

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	_ "flotilla/server/link" // registers the handlers
)

// slowLinks compares for longer than any timeout, and reaches no source. It reports the end of
// each call.
type slowLinks struct {
	part.Links
	ended chan error
}

func (l slowLinks) Compare(ctx context.Context, _ ops.CompareRequest) (ops.Comparison, error) {
	err := syncutil.Sleep(ctx, protocol.MaxTimeout+5*time.Second)
	l.ended <- err
	return ops.Comparison{Keys: 7}, err
}

func (l slowLinks) Follow(context.Context, ops.FollowRequest) (ops.Followed, error) {
	l.ended <- nil
	return ops.Followed{}, &wire.Error{Code: wire.CodeUnreachable}
}

func (slowLinks) BeforeDelete(context.Context, ops.Seen, string) error {
	return badRequest("still fenced")
}

func (slowLinks) WithLinks(list []protocol.KeyspaceStatus) []protocol.KeyspaceStatus { return list }

func TestCommandsOfALink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, links := startAuditedNode(t), slowLinks{ended: make(chan error, 1000)}
		n.Server.Add(part.Part{Links: links, Handlers: []part.Handler{
			part.Handle(ops.Compare, part.Plain(links.Compare)),
			part.Handle(ops.Follow, part.Plain(links.Follow)),
		}})
		admin, compare := n.dial(pki.AllRights()), ops.CompareRequest{Keyspace: "a"}

		if r, err := ops.Compare.Call(t.Context(), admin, compare); err != nil || r.Keys != 7 {
			t.Fatalf("a long command: %+v, %v", r, err)
		}
		<-links.ended
		wantText(t, n.newEvents(), `"keyspace compare" keyspace="a" target="" failed`)

		impatient := testenv.Context(t, time.Second)
		_, err := ops.Compare.Call(impatient, admin, compare)
		if !errors.Is(err, client.ErrOutcomeUnknown) || <-links.ended == nil {
			t.Errorf("an interrupted command must end at the node too: %v", err)
		}

		follow := ops.FollowRequest{Keyspace: "a", Source: ops.Source{Endpoints: []string{"https://root:hunter2@etcd"}}}
		if _, err := ops.Follow.Call(t.Context(), n.dial(readOnly), follow); !errors.Is(err, client.ErrAuth) {
			t.Errorf("a reader names a source: %v", err)
		}
		if _, err := ops.Follow.Call(t.Context(), admin, follow); err == nil || len(links.ended) != 1 {
			t.Errorf("a refused command ran %d times: %v", len(links.ended), err)
		}

		events := n.newEvents()
		if strings.Contains(events, "hunter2") || !strings.Contains(events, `target="from etcd"`) {
			t.Errorf("audited: %s", events)
		}
		if err := admin.DeleteKeyspace(t.Context(), "a"); !errors.Is(err, client.ErrUsage) {
			t.Errorf("a deletion did not wait for the link: %v", err)
		}
	})
}
