package data

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/format/mvccwire"
)

// watcher prints each change of a range of keys once and in order. If its node fails, it continues
// at another node, with a new watch that begins at the revision in the field next.
//
// That neither repeats nor misses a change, provided that a revision is never printed only in part.
// So the watcher does not set etcd's option Fragment, which would let the server split the events
// of one revision over several responses.
type watcher struct {
	sh       *shell.Shell
	keyspace *etcdclient.Client
	keys     mvccwire.KeyRange
	// next is the first revision that has not been printed. If the user has named no revision, it
	// is 0 until the first node has told its current revision.
	next int64
}

// etcdWatch runs the command that watches keys in a keyspace. Stream calls watchAt, and calls it
// again with another node after each transient failure.
func etcdWatch(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	w := watcher{sh: sh, keys: etcdclient.ReadKeys(s, 0), next: readRevision(s)}
	return etcdclient.WithKeyspace(ctx, sh, s, func(ctx context.Context, k *etcdclient.Client) error {
		w.keyspace = k
		return k.Stream(ctx, sh, w.watchAt)
	})
}

// watchAt creates a watch at the node addr, and prints its events until the watch fails. It calls
// begun once the watch is created, which ends the command's timeout.
func (w *watcher) watchAt(ctx context.Context, conn *grpc.ClientConn, addr string, begun func()) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return err
	}

	create := &pb.WatchCreateRequest{
		Key:            w.keys.Key,
		RangeEnd:       w.keys.End,
		StartRevision:  w.next,
		ProgressNotify: true,
	}
	// If Send fails, Recv fails too and reports the reason.
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	for {
		r, err := stream.Recv()
		switch {
		case err != nil:
			return err
		case r.CompactRevision != 0:
			return exit.Named(
				exit.Precondition,
				"compacted",
				fmt.Errorf("revision %d is compacted: the history begins at %d", w.next, r.CompactRevision),
				fmt.Sprintf("read the keys again, or watch with --rev %d", r.CompactRevision),
			)
		case r.Canceled:
			return exit.Named(
				exit.Unavailable,
				"canceled",
				fmt.Errorf("%s ended the watch: %s", addr, r.CancelReason),
				"",
			)
		case r.Created:
			if w.next == 0 {
				w.next = r.GetHeader().GetRevision() + 1
			}
			begun()
			fmt.Fprintf(w.sh.Err, "watching keyspace %s from revision %d at %s\n", w.keyspace.Name, w.next, addr)
		case len(r.Events) == 0:
			// This is a progress notification: the keys have not changed up to the header's
			// revision. Advance next, or a later watch might ask for a revision that has been
			// compacted meanwhile.
			w.next = max(w.next, r.GetHeader().GetRevision()+1)
		}

		for _, e := range r.Events {
			if err := w.print(e); err != nil {
				return err
			}
			w.next = e.Kv.ModRevision + 1
		}
	}
}

// print prints one event, as a line of text or as JSON, depending on the output mode.
func (w *watcher) print(e *mvccpb.Event) error {
	kind := "put"
	message := fmt.Sprintf("revision %d: put %s = %s", e.Kv.ModRevision, escape.Bytes(e.Kv.Key), escape.Bytes(e.Kv.Value))
	if e.Type == mvccpb.DELETE {
		kind = "delete"
		message = fmt.Sprintf("revision %d: delete %s", e.Kv.ModRevision, escape.Bytes(e.Kv.Key))
	}
	return w.sh.Show(w.keyspace.Mode, message, struct {
		Type string `json:"type"`
		etcdclient.PairJSON
	}{kind, etcdclient.PairAsJSON(e.Kv)})
}
