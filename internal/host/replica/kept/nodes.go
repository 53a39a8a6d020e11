package kept

import (
	"context"
	"errors"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// Nodes answers the requests about what is kept. A Keeper answers for its own directory, whichever
// node a request names. A Relay passes a node's requests on to its peers, and a Client sends those
// of a command.
type Nodes interface {
	List(context.Context, ops.AsideQuery) (ops.AsideList, error)
	// Open begins a save, and Read returns its parts.
	Open(context.Context, ops.AsideRequest) (ops.AsideTicket, error)
	Read(context.Context, ops.AsidePartRequest) (ops.AsidePart, error)
	Discard(context.Context, ops.AsideRequest) (ops.None, error)
}

var (
	listService    = newService[ops.AsideQuery, ops.AsideList]("flotilla.aside.list")
	openService    = newService[ops.AsideRequest, ops.AsideTicket]("flotilla.aside.open")
	readService    = newService[ops.AsidePartRequest, ops.AsidePart]("flotilla.aside.read")
	discardService = newService[ops.AsideRequest, ops.None]("flotilla.aside.discard")
)

func newService[Request, Reply any](name string) peerrpc.Service[Request, Reply] {
	return peerrpc.NewService(name, peerrpc.Record[Request](&codec), peerrpc.Record[Reply](&codec))
}

// Serve makes server answer the calls of every Relay from own.
func Serve(server peerrpc.Server, own Nodes) {
	serve(server, listService, own.List)
	serve(server, openService, own.Open)
	serve(server, readService, own.Read)
	serve(server, discardService, own.Discard)
}

func serve[Request, Reply any](
	server peerrpc.Server,
	service peerrpc.Service[Request, Reply],
	answer func(context.Context, Request) (Reply, error),
) {
	service.Serve(server, func(ctx context.Context, _ wire.NodeID, q Request) (Reply, error) {
		return answer(ctx, q)
	})
}

// Host is what a Relay needs of a flotilla.Host.
type Host interface {
	peerrpc.Caller
	View() *catalog.View
}

// Relay passes each request on to the node that it names, which may be Host itself.
type Relay struct{ Host Host }

// List implements Nodes.
func (r Relay) List(ctx context.Context, q ops.AsideQuery) (ops.AsideList, error) {
	if q.Node == wire.NoNode {
		return overview(r.Host.View(), q.Keyspaces), nil
	}
	list, err := listService.Call(ctx, r.Host, q.Node, q)
	return list, r.explain(q.Node, err)
}

// overview lists the members that have a data directory, and the keyspaces that had one of names.
func overview(view *catalog.View, names []string) (list ops.AsideList) {
	for _, n := range view.Topology.Nodes {
		if n.State != catalog.NodeRemoved && (n.Generation != 0 || n.ID == view.Identity.NodeID) {
			list.Members = append(list.Members, n.ID)
		}
	}
	for g := range view.Live() {
		if g.FormerName != "" && slices.Contains(names, g.FormerName) {
			list.Replaced = append(list.Replaced, ops.ReplacedKeyspace{Name: g.Name, Former: g.FormerName})
		} else if g.Stage() == stage.Live && len(g.CopyOf) == 0 && stage.MayBeTemporary(g.Name) {
			// A keyspace that was resumed below upgrade level 10 has only its name to show where
			// it came from.
			for _, name := range names {
				if stage.MayBeResumedFrom(g.Name, name) {
					list.Replaced = append(list.Replaced, ops.ReplacedKeyspace{Name: g.Name, Former: name})
				}
			}
		}
	}
	return list
}

// Open implements Nodes.
func (r Relay) Open(ctx context.Context, q ops.AsideRequest) (ops.AsideTicket, error) {
	ticket, err := openService.Call(ctx, r.Host, q.Node, q)
	return ticket, r.explain(q.Node, err)
}

// Read implements Nodes. It leaves CodeUnreachable as it is, so that the client asks again, and a
// long save survives a lost connection.
func (r Relay) Read(ctx context.Context, q ops.AsidePartRequest) (ops.AsidePart, error) {
	return readService.Call(ctx, r.Host, q.Node, q)
}

// Discard implements Nodes.
func (r Relay) Discard(ctx context.Context, q ops.AsideRequest) (ops.None, error) {
	none, err := discardService.Call(ctx, r.Host, q.Node, q)
	return none, r.explain(q.Node, err)
}

// explain turns CodeUnreachable into a refusal that says why. With that code, a client would try
// again until its timeout.
func (r Relay) explain(id wire.NodeID, err error) error {
	if wire.CodeOf(err) != wire.CodeUnreachable {
		return err
	}
	view := r.Host.View()
	node, found := view.Topology.Find(id)
	if !found || node.State == catalog.NodeRemoved {
		return refusal("node %d is not a member: read its data directory with --data", id)
	}
	return refusal("node %d is not connected to node %d: start it, or read its data directory with --data",
		id, view.Identity.NodeID)
}

// Client sends the requests of a command to a cluster.
type Client struct {
	Sender ops.Sender
	// Limit gives each request its timeout, since a whole save may take any time.
	Limit func(context.Context) (context.Context, context.CancelFunc)
}

// List implements Nodes.
func (c Client) List(ctx context.Context, q ops.AsideQuery) (ops.AsideList, error) {
	return send(ctx, c, ops.ListAside, q)
}

// Open implements Nodes.
func (c Client) Open(ctx context.Context, q ops.AsideRequest) (ops.AsideTicket, error) {
	return send(ctx, c, ops.SaveAside, q)
}

// Read implements Nodes.
func (c Client) Read(ctx context.Context, q ops.AsidePartRequest) (ops.AsidePart, error) {
	return send(ctx, c, ops.ReadAside, q)
}

// Discard implements Nodes.
func (c Client) Discard(ctx context.Context, q ops.AsideRequest) (ops.None, error) {
	return send(ctx, c, ops.DiscardAside, q)
}

func send[Request, Reply any](
	ctx context.Context,
	c Client,
	op ops.Command[Request, Reply],
	q Request,
) (Reply, error) {
	if c.Limit != nil {
		var cancel context.CancelFunc
		ctx, cancel = c.Limit(ctx)
		defer cancel()
	}
	return op.Call(ctx, c.Sender, q)
}

// ListNode returns all that q selects at q.Node, in as many requests as that takes.
func ListNode(ctx context.Context, nodes Nodes, q ops.AsideQuery) (items []ops.Aside, _ error) {
	for {
		list, err := nodes.List(ctx, q)
		items = append(items, list.Items...)
		if err != nil || !list.More {
			return items, err
		}
		if len(list.Items) == 0 {
			return items, errors.New("the node's listing makes no progress")
		}
		q.After = list.Items[len(list.Items)-1].Path
	}
}
