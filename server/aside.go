package server

import (
	"context"
	"fmt"

	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/kept"
)

// The handlers of `flotilla aside`. Each passes its request on to the node that has the files.

func listAside(ctx context.Context, t *task, q ops.AsideQuery) (ops.AsideList, error) {
	return kept.Relay{Host: t.host()}.List(ctx, q)
}

func saveAside(ctx context.Context, t *task, q ops.AsideRequest) (ops.AsideTicket, error) {
	return kept.Relay{Host: t.host()}.Open(ctx, q)
}

func readAside(ctx context.Context, t *task, q ops.AsidePartRequest) (ops.AsidePart, error) {
	return kept.Relay{Host: t.host()}.Read(ctx, q)
}

func discardAside(ctx context.Context, t *task, q ops.AsideRequest) (ops.None, error) {
	return kept.Relay{Host: t.host()}.Discard(ctx, q)
}

// asideText describes a save or a discard for the audit log.
func asideText(q ops.AsideRequest) (keyspace, target string) {
	return "", fmt.Sprintf("%.128s of node %d", q.Path, q.Node)
}
