package diagnose

import (
	"cmp"
	"context"
	"slices"

	"flotilla/internal/format/record"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

var (
	codec         = record.Codec{SkipUnknown: true}
	reportService = peerrpc.NewService("etcd.callers", peerrpc.GroupID, peerrpc.Record[Report](&codec))
)

// Query says what Gather is to report.
type Query struct {
	Group wire.GroupID
	// Keys says whether the report shows the ranges of keys that clients have read or written. Set
	// it only for a caller who may read every key of the keyspace.
	Keys bool
}

// Serve registers the handler with which a node answers Gather. at is the node's server for calls
// from peers, and local returns the node's own report on a keyspace.
func Serve(at peerrpc.Server, local func(wire.GroupID) Report) {
	reportService.Serve(at, func(_ context.Context, _ wire.NodeID, g wire.GroupID) (Report, error) {
		r := local(g)
		r.trimCertificates()
		return r, nil
	})
}

// Gather reports who is using a keyspace, for an operator who looks for the cause of a high load.
// Each node knows only the clients that are connected to it. So Gather asks the given nodes, which
// should be all members of the cluster, and merges their reports into one:
//
//   - The counts of the same client, known by its Identity, are added up.
//   - The lists of slow requests and of expiring certificates are joined.
//   - Each list is then sorted and cut to its limit. Clients are ranked by their load, which is an
//     estimate of the CPU time that their requests have taken. The counts of the clients that are
//     cut from the list are summed in Report.Others.
//
// The nodes that do not answer are listed in Report.Missing. Gather needs no quorum, wakes no group
// and returns within gatherTimeout.
func Gather(ctx context.Context, via peerrpc.Caller, nodes []wire.NodeID, q Query) Report {
	ctx, cancel := context.WithTimeout(ctx, gatherTimeout)
	defer cancel()
	parts := reportService.Gather(ctx, via, nodes, q.Group)
	var all Report
	for _, node := range slices.Sorted(slices.Values(nodes)) {
		if part, answered := parts[node]; answered {
			all.merge(node, &part)
		} else {
			all.Missing = append(all.Missing, node)
		}
	}
	all.trim()
	if !q.Keys {
		all.hideKeys()
	}
	return all
}

// merge adds the report of one node to r.
func (r *Report) merge(node wire.NodeID, part *Report) {
	// ThresholdUS is the duration from which a node counts a request as slow. Keep the lowest of
	// any node. 0 means that none is known.
	if part.ThresholdUS > 0 {
		r.ThresholdUS = min(cmp.Or(r.ThresholdUS, part.ThresholdUS), part.ThresholdUS)
	}
	r.Others.add(&part.Others)
	for _, c := range part.Clients {
		i := slices.IndexFunc(r.Clients, func(known Client) bool {
			return known.Identity == c.Identity
		})
		if i < 0 {
			i = len(r.Clients)
			r.Clients = append(r.Clients, Client{Identity: c.Identity})
		}
		r.Clients[i].merge(node, &c)
	}

	for _, s := range part.Slow {
		s.Node = node
		r.Slow = append(r.Slow, s)
	}
	r.Certificates = append(r.Certificates, part.Certificates...)
}

// merge adds part, which is what one node knows of a client, to c. A client may have several
// connections, but only one source port is shown. The port of part is chosen if its load is at
// least that of all the nodes merged so far.
func (c *Client) merge(node wire.NodeID, part *Client) {
	if part.load() >= c.load() {
		c.Port = part.Port
	}
	c.add(&part.Counts)
	// Seconds is the length of the period that the counts cover.
	c.Seconds = max(c.Seconds, part.Seconds)
	c.Nodes = slices.Compact(append(c.Nodes, node))
	// Reads has an entry for each range of keys that the client has read. Add up the entries of the
	// same range.
	for _, read := range part.Reads {
		i := slices.IndexFunc(c.Reads, func(known Read) bool { return known.Range == read.Range })
		if i < 0 {
			c.Reads = append(c.Reads, read)
			continue
		}
		sum := &c.Reads[i]
		if read.Times > sum.Times {
			sum.Port = read.Port
		}
		sum.Times = sum.Times + read.Times
		sum.Keys = sum.Keys + read.Keys
	}
}

// trim sorts the lists of r and cuts them to their limits.
func (r *Report) trim() {
	r.trimClients()
	r.trimSlow()
	r.trimCertificates()
}

// trimClients keeps at most shownClients clients, the busiest first, each with its costliest reads.
func (r *Report) trimClients() {
	byLoad := func(a, b Client) int { return cmp.Compare(b.load(), a.load()) }
	if len(r.Clients) > shownClients {
		// Choose the clients to keep. The first shownListers places go to the clients with the most
		// reads of ranges (Lists). The second sort gives the remaining places to those with the
		// highest load.
		slices.SortStableFunc(r.Clients, func(a, b Client) int {
			return cmp.Or(cmp.Compare(b.Lists, a.Lists), byLoad(a, b))
		})
		slices.SortStableFunc(r.Clients[shownListers:], byLoad)
		for _, c := range r.Clients[shownClients:] {
			r.Others.add(&c.Counts)
		}
		r.Clients = r.Clients[:shownClients]
	}

	slices.SortStableFunc(r.Clients, byLoad)
	for i := range r.Clients {
		c := &r.Clients[i]
		slices.SortStableFunc(c.Reads, func(a, b Read) int {
			return cmp.Compare(readLoad(b.Times, b.Keys), readLoad(a.Times, a.Keys))
		})
		c.Reads = c.Reads[:min(len(c.Reads), shownReads)]
	}
}

// trimSlow keeps at most maxSlow slow requests, the newest first.
func (r *Report) trimSlow() {
	newestFirst := func(a, b SlowRequest) int { return cmp.Compare(b.UnixMS, a.UnixMS) }
	if len(r.Slow) > maxSlow {
		// The first keptSlowest places go to the slowest requests. The second sort gives the
		// remaining places to the newest.
		slices.SortStableFunc(r.Slow, func(a, b SlowRequest) int {
			return cmp.Compare(b.TookUS, a.TookUS)
		})
		slices.SortStableFunc(r.Slow[keptSlowest:], newestFirst)
		r.Slow = r.Slow[:maxSlow]
	}
	slices.SortStableFunc(r.Slow, newestFirst)
}

// trimCertificates merges duplicates, and keeps at most shownCertificates certificates. Those whose
// renewal is overdue come first.
func (r *Report) trimCertificates() {
	var overdue, rest []Certificate
	for _, c := range mergeCertificates(r.Certificates) {
		if c.Overdue {
			overdue = append(overdue, c)
		} else {
			rest = append(rest, c)
		}
	}
	r.Certificates = append(overdue, rest...)
	r.Certificates = r.Certificates[:min(len(r.Certificates), shownCertificates)]
}

// readLoad estimates the load that the reads of one range of keys have caused. times is the number
// of reads, and keys the total number of keys that they have returned.
func readLoad(times, keys int64) int64 { return (&Counts{Gets: times, Keys: keys}).load() }

// mergeCertificates merges the entries of list that have the same certificate and keyspace, and
// adds up their connections. In the result, the certificate that expires first comes first.
func mergeCertificates(list []Certificate) (merged []Certificate) {
	order := func(a, b Certificate) int {
		return cmp.Or(
			cmp.Compare(a.EndsUnixMS, b.EndsUnixMS),
			cmp.Compare(a.Keyspace, b.Keyspace),
			cmp.Compare(a.Serial, b.Serial),
		)
	}
	// Among the entries of one certificate, the host with the most connections comes first, and is
	// the one that is shown.
	slices.SortFunc(list, func(a, b Certificate) int {
		return cmp.Or(order(a, b), cmp.Compare(b.Connections, a.Connections), cmp.Compare(a.Host, b.Host))
	})
	for _, c := range list {
		if last := len(merged) - 1; last >= 0 && order(merged[last], c) == 0 {
			merged[last].Connections += c.Connections
			merged[last].Overdue = merged[last].Overdue || c.Overdue
		} else {
			merged = append(merged, c)
		}
	}
	return merged
}
