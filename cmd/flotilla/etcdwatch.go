package main

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/cmd/flotilla/internal/cmdline"
)

// watcher prints each change of a range of keys once and in order, through whichever node answers.
//
// It does not ask for fragments, so a response holds only whole revisions. Thus a watch that begins at next, at any node, neither
// repeats nor misses a change.
type watcher struct {
	sh       *shell
	keyspace *keyspaceClient
	keys     keyRange
	// next is the first revision that has not been printed. It is 0 until the first node has said where "now" is.
	next int64
}

func (sh *shell) etcdWatch(ctx context.Context, s *cmdline.Settings) error {
	w := watcher{sh: sh, keys: readKeyRange(s), next: readRevision(s)}
	return withKeyspace(ctx, sh, s, func(ctx context.Context, k *keyspaceClient) error {
		w.keyspace = k
		return k.stream(ctx, sh, w.watchAt)
	})
}

// watchAt prints what one node sends, until that fails.
func (w *watcher) watchAt(ctx context.Context, node *etcdNode, begun func()) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewWatchClient(node.conn).Watch(ctx)
	if err != nil {
		return err
	}
	create := &pb.WatchCreateRequest{Key: w.keys.key, RangeEnd: w.keys.end, StartRevision: w.next, ProgressNotify: true}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) // if it fails, Recv says why
	for {
		r, err := stream.Recv()
		switch {
		case err != nil:
			return err
		case r.CompactRevision != 0:
			return &exitError{
				exitPrecondition, "compacted", fmt.Errorf("revision %d is compacted: the history begins at %d", w.next, r.CompactRevision),
				fmt.Sprintf("read the keys anew, or watch with --rev %d", r.CompactRevision),
			}
		case r.Canceled:
			return &exitError{exitUnavailable, "canceled", fmt.Errorf("%s ended the watch: %s", node.addr, r.CancelReason), ""}
		case r.Created:
			if w.next == 0 {
				w.next = r.GetHeader().GetRevision() + 1
			}
			begun()
			fmt.Fprintf(w.sh.err, "watching keyspace %s from revision %d at %s\n", w.keyspace.name, w.next, node.addr)
		case len(r.Events) == 0: // a progress notification, which keeps next ahead of compactions while the keys do not change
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

func (w *watcher) print(e *mvccpb.Event) error {
	kind, said := "put", fmt.Sprintf("revision %d: put %s = %s", e.Kv.ModRevision, printable(e.Kv.Key), printable(e.Kv.Value))
	if e.Type == mvccpb.DELETE {
		kind, said = "delete", fmt.Sprintf("revision %d: delete %s", e.Kv.ModRevision, printable(e.Kv.Key))
	}
	return w.sh.show(w.keyspace.mode, said, struct {
		Type string `json:"type"`
		pairJSON
	}{kind, pairAsJSON(e.Kv)})
}
