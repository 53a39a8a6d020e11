// Package collect is the command's side of `flotilla debug bundle`. Package bundle is the
// nodes' side.
//
//	collect.go  finds the nodes and asks them
//	archive.go  writes the answers and the manifest
package collect

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/server/bundle"
)

// maxFiles bounds the number of files of one node.
const maxFiles = 32

// fileName matches the file names that a node may report. It keeps them from escaping the node's
// folder in the archive.
var fileName = regexp.MustCompile(`^\w[\w.-]{0,63}$`)

// Options says how to collect a bundle.
type Options struct {
	Endpoints []string
	TLS       *tls.Config
	// Timeout bounds each request. The nodes are asked in parallel, but a bundle takes up to five
	// rounds of requests, one after the other. So it can take five timeouts, and one more for each
	// further part of a large file.
	Timeout time.Duration
	// Profile is how long CPU time and waits for locks are recorded. Zero leaves them out.
	Profile time.Duration
	// Program identifies the program that collects the bundle, for the manifest.
	Program string
}

// nodeConn is the connection to one node, with the node's first two answers: its status and the
// index of its files. A node that hangs may give only one of them.
type nodeConn struct {
	ops.BundleNode
	client *client.Client
	status *client.Status
	// index lists the node's files and the members of its cluster. It is valid only if indexErr is
	// nil. Otherwise indexErr says why the node has not given it.
	index    ops.BundleFile
	indexErr error
}

// collector asks the nodes for their files, and writes them to the archive.
type collector struct {
	Options
	*archive
}

// Bundle collects the files for diagnosing a cluster from all its nodes, and writes them to w as a
// gzipped tar archive. It takes these steps:
//
//   - It asks each of o.Endpoints for its status, and for its index, which lists the files that the
//     node can give.
//   - From the answers it learns the other members of the cluster, and asks them the same.
//   - It downloads each node's files into a folder for that node. It reaches a node that does not
//     answer through one that does.
//
// Whatever cannot be fetched is noted in the manifest (addMissing). Bundle fails only if no node
// answers, the caller is no administrator, ctx ends or w fails.
func Bundle(ctx context.Context, w io.Writer, o Options) (Manifest, error) {
	c := collector{Options: o, archive: newArchive(w, o.Program)}
	var endpoints []ops.BundleNode
	for _, addr := range o.Endpoints {
		endpoints = append(endpoints, ops.BundleNode{Address: addr})
	}

	// Contact the given endpoints first, and then the other members that they report.
	endpointConns := c.connectAll(ctx, endpoints)
	defer closeAll(endpointConns)
	if err := checkEndpoints(endpointConns); err != nil {
		return Manifest{}, err
	}

	nodes, remaining := c.identify(endpointConns)
	others := c.connectAll(ctx, remaining)
	defer closeAll(others)
	nodes = append(nodes, others...)
	var asking sync.WaitGroup
	asking.Go(func() { c.addClusterStatus(ctx, nodes) })
	for _, n := range nodes {
		asking.Go(func() { c.addNodeFolder(ctx, n, nodes) })
	}

	asking.Wait()
	if err := ctx.Err(); err != nil {
		return Manifest{}, err
	}
	return c.close()
}

func (c collector) config(addrs ...string) client.Config {
	return client.Config{Endpoints: addrs, TLS: c.TLS}
}

// requestContext returns the context for one request, with the timeout extended by extra.
func (c collector) requestContext(ctx context.Context, extra time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, c.Timeout+extra, protocol.NoAnswer(c.Timeout+extra))
}

// connectAll asks the nodes, in parallel, for their status and their index.
func (c collector) connectAll(ctx context.Context, nodes []ops.BundleNode) (all []*nodeConn) {
	ctx, cancel := c.requestContext(ctx, 0)
	defer cancel()
	var asking sync.WaitGroup
	for _, node := range nodes {
		n := &nodeConn{BundleNode: node}
		all = append(all, n)
		asking.Go(func() {
			reports, err := client.Reports(ctx, c.config(n.Address))
			// Take the status only if it is from the expected node, or if no particular node is
			// expected.
			if err == nil && reports[0].Err == nil && (n.ID == wire.NoNode || n.ID == reports[0].Status.Node) {
				n.status = reports[0].Status
			}
		})
		asking.Go(func() {
			n.client, n.indexErr = client.Direct(c.config(n.Address))
			if n.indexErr == nil {
				n.index, n.indexErr = c.ask(ctx, n.client, ops.BundleRequest{Node: n.ID})
			}
		})
	}
	asking.Wait()
	return all
}

func closeAll(contacts []*nodeConn) {
	for _, n := range contacts {
		if n.client != nil {
			_ = n.client.Close() // A failed Close does not affect the answers.
		}
	}
}

// checkEndpoints returns an error if no bundle can be collected from these endpoints. One endpoint
// that has given its index is enough. So is one that has given only its status, as a
// busy node may, unless an endpoint has refused the caller for lack of rights.
func checkEndpoints(endpoints []*nodeConn) error {
	if slices.ContainsFunc(endpoints, func(n *nodeConn) bool { return n.indexErr == nil }) {
		return nil
	}
	i := slices.IndexFunc(endpoints, func(n *nodeConn) bool {
		return errors.Is(n.indexErr, client.ErrAuth)
	})
	if i >= 0 {
		return endpoints[i].indexErr
	}
	if slices.ContainsFunc(endpoints, func(n *nodeConn) bool { return n.status != nil }) {
		return nil
	}
	return endpoints[0].indexErr
}

// identify finds out which node answers at each endpoint. It returns one connection for each such
// node, and the remaining members of the cluster, which are yet to be contacted.
func (c collector) identify(endpoints []*nodeConn) (nodes []*nodeConn, remaining []ops.BundleNode) {
	for _, n := range endpoints {
		n.ID = n.index.Node
		if n.status != nil {
			n.ID = n.status.Node
		}
		if n.ID != wire.NoNode && !hasNode(nodes, n.ID) {
			nodes = append(nodes, n)
		}
	}

	known := memberAddresses(endpoints)
	for _, id := range slices.Sorted(maps.Keys(known)) {
		// Look for an endpoint at this address that has not answered, and so has no id yet.
		silent := slices.IndexFunc(endpoints, func(n *nodeConn) bool {
			return n.ID == wire.NoNode && n.Address == known[id]
		})
		switch {
		case hasNode(nodes, id):
			// This member has answered as an endpoint.
		case silent >= 0:
			// This node is an endpoint that did not answer. Do not wait for it a second time.
			endpoints[silent].ID = id
			nodes = append(nodes, endpoints[silent])
		default:
			remaining = append(remaining, ops.BundleNode{ID: id, Address: known[id]})
		}
	}

	for _, n := range endpoints {
		if n.ID == wire.NoNode {
			c.addMissing("endpoint "+n.Address, n.indexErr)
		}
	}
	return nodes, remaining
}

func hasNode(nodes []*nodeConn, id wire.NodeID) bool {
	return slices.ContainsFunc(nodes, func(n *nodeConn) bool { return n.ID == id })
}

// memberAddresses returns the address of each member that any endpoint lists, in its status or its
// index.
func memberAddresses(endpoints []*nodeConn) map[wire.NodeID]string {
	addresses := map[wire.NodeID]string{}
	for _, n := range endpoints {
		if n.status != nil {
			for _, m := range n.status.Nodes {
				if m.State != catalog.NodeRemoved.String() {
					addresses[m.ID] = m.Address
				}
			}
		}
		for _, m := range n.index.Nodes {
			addresses[m.ID] = m.Address
		}
	}
	return addresses
}

// addClusterStatus adds status.json, which has what `flotilla status` shows.
func (c collector) addClusterStatus(ctx context.Context, nodes []*nodeConn) {
	var addrs []string
	for _, n := range nodes {
		if n.status != nil {
			addrs = append(addrs, n.Address)
		}
	}
	ctx, cancel := c.requestContext(ctx, 0)
	defer cancel()
	if len(addrs) == 0 {
		addrs = c.Endpoints
	}
	if st, err := client.StatusOf(ctx, c.config(addrs...)); err != nil {
		c.addMissing("status.json", err)
	} else {
		c.addJSON("status.json", st)
	}
}

// addNodeFolder adds the folder of n. If n cannot be reached from here, one of its peers is asked
// to fetch the files.
func (c collector) addNodeFolder(ctx context.Context, n *nodeConn, peers []*nodeConn) {
	folder := fmt.Sprintf("node-%d/", n.ID)
	via := n.client
	index := n.index
	err := n.indexErr
	if n.status != nil {
		c.addJSON(folder+"status.json", n.status)
	}

	// If n has not given its index, go through the first peer that has given its own.
	if i := slices.IndexFunc(peers, func(p *nodeConn) bool { return p.indexErr == nil }); err != nil && i >= 0 {
		via = peers[i].client
		index, err = c.ask(ctx, via, ops.BundleRequest{Node: n.ID})
		if err != nil {
			err = fmt.Errorf("%w; through node %d: %w", n.indexErr, peers[i].ID, err)
		}
	}
	if err != nil {
		c.addMissing(folder, err)
		return
	}

	// Do not fetch the status a second time.
	files := slices.DeleteFunc(index.Files, func(name string) bool {
		return name == "status.json" && n.status != nil
	})
	c.addFiles(ctx, via, folder, files, ops.BundleRequest{Node: n.ID})
	// Recordings are the files that take time to record: the profiles. Fetch them last, or they
	// would show the making of the bundle.
	if c.Profile > 0 {
		c.addFiles(ctx, via, folder, index.Recordings, ops.BundleRequest{
			Node:      n.ID,
			ProfileMS: uint32(c.Profile.Milliseconds()),
		})
	}
}

// addFiles downloads files in parallel through via, and adds them to folder. Each request is a copy
// of base with the name of one file.
func (c collector) addFiles(
	ctx context.Context, via ops.Sender, folder string, files []string, base ops.BundleRequest,
) {
	var asking sync.WaitGroup
	for i, name := range files {
		if i >= maxFiles || !fileName.MatchString(name) {
			c.addMissing(folder+name, fmt.Errorf("a node may have %d files, with plain names", maxFiles))
			continue
		}
		asking.Go(func() {
			q := base
			q.File = name
			packed, err := c.download(ctx, via, q)
			if len(packed) > 0 {
				c.addPacked(folder+name, packed)
			}
			if err != nil {
				c.addMissing(folder+name, err)
			}
		})
	}
	asking.Wait()
}

// download returns a gzipped file, which may arrive in several parts. If the node could produce
// only some of the content, download returns that along with an error.
func (c collector) download(ctx context.Context, via ops.Sender, q ops.BundleRequest) ([]byte, error) {
	// An error of the first reply may come with content, so go on, and return the error at the end.
	f, problem := c.ask(ctx, via, q)
	packed := f.Gzip
	// A reply has a Handle as long as more parts follow.
	for f.Handle != 0 {
		if len(f.Gzip) == 0 || len(packed) > bundle.MaxCachedBytes {
			return nil, errors.New("the node sends empty parts, or too much data")
		}
		var err error
		f, err = c.ask(ctx, via, ops.BundleRequest{
			Node:   q.Node,
			File:   q.File,
			Handle: f.Handle,
			Offset: uint32(len(packed)),
		})
		if err != nil {
			return nil, err
		}
		packed = slices.Concat(packed, f.Gzip)
	}
	return packed, problem
}

// ask sends one request, whose timeout is extended by the time that a profile takes to record. A
// Problem in the reply is returned as an error, together with the reply.
func (c collector) ask(ctx context.Context, via ops.Sender, q ops.BundleRequest) (ops.BundleFile, error) {
	ctx, cancel := c.requestContext(ctx, time.Duration(q.ProfileMS)*time.Millisecond)
	defer cancel()
	f, err := ops.DebugBundle.Call(ctx, via, q)
	if err == nil && f.Problem != "" {
		err = errors.New(f.Problem)
	}
	return f, err
}
