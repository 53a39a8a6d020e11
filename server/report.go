package server

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/level"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/phrase"
	"flotilla/quictransport"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/internal/headroom"
)

const (
	// lowDiskBytes is the free disk space below which a node warns. It is well above the space that
	// the log and the snapshots keep in reserve.
	lowDiskBytes = 1 << 30
	// maxReasons bounds the replicas for which a report says why they are unhealthy. One broken
	// disk can affect thousands. Those in decisiveReasons are always given.
	maxReasons = 16
)

// decisiveReasons are the reasons of replicas by which a survey chooses its advice.
var decisiveReasons = []string{protocol.ReasonBorrowing, protocol.ReasonPeersBehind, protocol.ReasonLeftClosed}

// report implements reporter. It returns this node's status with its findings. It reads published
// state only, so it wakes no group.
//
// A report is what one node knows. A survey collects the reports of all nodes and merges them into
// the status of the cluster. It lists equal findings only once, so a finding about the whole
// cluster must not name the node that reports it.
//
// The report is built in three steps: the findings, the entries of the nodes, and the entries of
// the groups with their unhealthy replicas.
func (n node) report() *protocol.Status {
	hostStatus := n.host.Status()
	view := n.host.View()
	// reached are the nodes that this node can reach.
	reached := n.host.Reached()
	health := n.host.Health()
	disk := n.host.DiskUsage()
	credentials := n.host.TLS().Current()
	transport := n.host.Stats().Transport
	s := n.statusOf(hostStatus)
	s.Findings = findingsOf(s.Node, health, disk.Free, credentials.Due(time.Now()), time.Now(), keyspaceNamesIn(view))
	// Add the findings on the placement of replicas, on the network, on peers that keep failing,
	// and on new replicas that are slow to catch up.
	s.Findings = slices.Concat(
		s.Findings,
		placementFindings(view, slices.Concat(reached, health.ReachedByOthers)),
		n.asideFindings(&health, disk.Free),
		brokenPathFindings(s.Node, transport.BrokenPaths),
		detourFindings(s.Node, transport.Detours),
		n.loss.findings(s.Node, transport.Paths),
		flappingFindings(health.Flapping),
		n.newReplicas.findings(reached, time.Now(), keyspaceNamesIn(view)),
	)
	s.Findings = append(s.Findings, revocationFindings(view, n.host.TLS().Current().Certificate.Leaf)...)
	// Awaited are the initial nodes that a first start still waits for. A new cluster gets its
	// upgrade level only once they have all started, so until then a low level is no pending
	// upgrade. A node that waits to be admitted does not know its cluster's level.
	if len(health.Awaited) == 0 && !slices.Contains(health.Waiting, s.Node) {
		s.Findings = append(s.Findings, upgradeFindings(view, health.BelowFloor)...)
	}

	// Add a finding for each fixed limit of the cluster that is nearly used up.
	s.Findings = append(s.Findings, headroom.Findings(headroom.OfCluster(view, time.Now())...)...)
	s.Verdict = survey.Verdict(s.Findings)
	addNodeDetails(s, view, reached, &protocol.NodeReport{
		CertificateExpires: credentials.Expiry().At.UTC(),
		DiskUsedBytes:      disk.Total(),
		DiskFreeBytes:      disk.Free,
	})
	addGroupDetails(s, view, reached, hostStatus.Groups, &health)
	s.Paths = pathsFrom(s.Node, transport.Paths)
	return s
}

// pathsFrom returns the paths that the transport of the node self has measured. The silence that
// the transport allows a peer is the node's election timeout.
func pathsFrom(self wire.NodeID, measured []quictransport.PathStats) (paths []protocol.Path) {
	for _, p := range measured {
		paths = append(paths, protocol.Path{
			From:             self,
			To:               p.Peer,
			RoundTripUS:      uint64(p.RoundTrip.Microseconds()),
			LossPPM:          uint64(p.Loss * 1e6),
			AdvisedTimeoutMS: uint64(p.AdvisedSilence.Milliseconds()),
		})
	}
	return paths
}

// addNodeDetails adds to s what the reporting node knows about each node. Only that node's own
// entry gets own, which has its disk and certificate figures.
func addNodeDetails(s *protocol.Status, view *catalog.View, reached []wire.NodeID, own *protocol.NodeReport) {
	for i := range s.Nodes {
		to := &s.Nodes[i]
		listed, _ := view.Topology.Find(to.ID)
		to.HTTP = httpAddress(listed.HTTP, to.Address)
		to.Reached = slices.Contains(reached, to.ID)
		if to.ID == s.Node {
			to.Report = own
		}
	}
}

// addGroupDetails adds the state of each group and of its replicas to s. local has the host's
// status of the same groups, in the same order.
func addGroupDetails(
	s *protocol.Status,
	view *catalog.View,
	reached []wire.NodeID,
	local []flotilla.GroupStatus,
	health *flotilla.Health,
) {
	// health.Leaderless lists the groups that have been without a leader for a long time, and is
	// sorted here for the search below.
	slices.Sort(health.Leaderless)
	// votersDue says how many voters a group should have. reasons counts the unhealthy replicas
	// so far.
	votersDue, reasons := view.VotersDue(), 0
	for i := range s.Groups {
		to := &s.Groups[i]
		if entry, found := view.FindGroup(to.ID); found {
			to.VotersDue = votersDue(&entry)
		}
		if _, overdue := slices.BinarySearch(health.Leaderless, to.ID); overdue {
			to.State = protocol.GroupLeaderless
		}

		to.Replicas = unhealthyReplicas(s.Node, &local[i], health)
		// Drop the reasons beyond maxReasons, except for those on which a survey's advice depends.
		for j := range to.Replicas {
			reason := to.Replicas[j].Reason
			reasons++
			if reasons > maxReasons && !slices.Contains(decisiveReasons, reason) {
				to.Replicas[j].Reason = ""
			}
		}

		// Add the replicas that are behind, unless they are listed already or their node is out
		// of reach.
		for _, id := range local[i].Behind {
			listed := slices.ContainsFunc(to.Replicas, func(r protocol.ReplicaStatus) bool {
				return r.Node == id
			})
			if !listed && (id == s.Node || slices.Contains(reached, id)) {
				to.Replicas = append(to.Replicas, protocol.ReplicaStatus{Node: id, State: protocol.ReplicaLagging})
			}
		}
	}
}

// unhealthyReplicas returns the replicas of g that node self knows to be stuck or out of service.
func unhealthyReplicas(
	self wire.NodeID,
	g *flotilla.GroupStatus,
	health *flotilla.Health,
) (list []protocol.ReplicaStatus) {
	switch {
	case errors.Is(g.Err, guard.ErrLeftClosed):
		list = append(list, protocol.ReplicaStatus{
			Node:   self,
			State:  protocol.ReplicaOutOfService,
			Reason: protocol.ReasonLeftClosed,
		})
	case g.Err != nil && slices.Contains(health.Borrowing, g.ID):
		list = append(list, protocol.ReplicaStatus{
			Node:   self,
			State:  protocol.ReplicaOutOfService,
			Reason: protocol.ReasonBorrowing,
		})
	case g.Err != nil && slices.Contains(health.PeersBehind, g.ID):
		list = append(list, protocol.ReplicaStatus{
			Node:   self,
			State:  protocol.ReplicaOutOfService,
			Reason: protocol.ReasonPeersBehind,
		})
	case g.Err != nil:
		cause := cmp.Or(errors.Unwrap(g.Err), g.Err)
		list = append(list, protocol.ReplicaStatus{
			Node:   self,
			State:  protocol.ReplicaOutOfService,
			Reason: cause.Error(),
		})
	case g.Stuck != nil:
		list = append(list, protocol.ReplicaStatus{
			Node:   self,
			State:  protocol.ReplicaStuck,
			Reason: g.Stuck.Error(),
		})
	}

	for _, peer := range g.Refusing {
		list = append(list, protocol.ReplicaStatus{
			Node:   peer,
			State:  protocol.ReplicaOutOfService,
			Reason: "it refuses the leader's messages",
		})
	}
	return list
}

// keyspaceNamesIn returns a function that gives the name of a group's keyspace, or "" if the group
// is not a keyspace.
func keyspaceNamesIn(v *catalog.View) func(wire.GroupID) string {
	return func(id wire.GroupID) string {
		g, _ := v.FindGroup(id)
		return g.Name
	}
}

// findingsOf returns what is wrong with the node self, according to its health, the free bytes on
// its disk and the expiry of its certificate. It also reports the peers that the node has found
// unable to take part.
func findingsOf(
	self wire.NodeID,
	h flotilla.Health,
	free int64,
	expiry pki.Expiry,
	now time.Time,
	nameOf func(wire.GroupID) string,
) []protocol.Finding {
	f := nodeFindings{self: self}
	f.addNodes(&h)
	f.addDisk(&h, free)
	f.addReplicas(&h, free, nameOf)
	f.addCertificate(expiry, now)
	return f.list
}

// nodeFindings collects the findings of the node self.
type nodeFindings struct {
	self wire.NodeID
	list []protocol.Finding
}

func (f *nodeFindings) report(kind *findings.Kind, text phrase.Phrase, next phrase.Step) {
	f.list = append(f.list, emit.OnNode(f.self, kind, text, next))
}

// isDiskLow reports whether a disk's free bytes call for a warning. free is negative if unknown.
func isDiskLow(free int64) bool { return 0 <= free && free < lowDiskBytes }

// addNodes reports the nodes that cannot take part in the cluster, including this one.
func (f *nodeFindings) addNodes(h *flotilla.Health) {
	if len(h.Awaited) > 0 {
		f.report(findings.FoundersAwaited, phrase.Of("the first start waits for %s", phrase.Nodes(h.Awaited)),
			findings.StartFounders)
	}

	// At the address of a Foreign member, a node of another cluster answers. The data directory of
	// a Reverted member has gone back in time.
	for _, id := range h.Foreign {
		f.list = append(f.list, survey.Foreign(id))
	}
	for _, id := range h.Reverted {
		f.list = append(f.list, survey.Reverted(id))
	}
	for _, id := range h.Waiting {
		f.list = append(f.list, waitingFinding(f.self, id))
	}
	// While group 0 has a leader, its catalog is right, and a node that is refused rejoins by
	// itself. Of a node that waits, enough has been said.
	if h.Frozen && !slices.Contains(h.Waiting, f.self) {
		for _, id := range h.Refused {
			if !slices.Contains(h.Waiting, id) {
				f.list = append(f.list, survey.Refused(id, f.self))
			}
		}
		for _, id := range h.Refusing {
			f.list = append(f.list, survey.Refused(f.self, id))
		}
	}
	f.addFailure(h)
}

// addFailure reports that this node has failed.
func (f *nodeFindings) addFailure(h *flotilla.Health) {
	// Alive is an error, and is nil while the node works.
	if h.Alive != nil {
		f.report(findings.NodeFailed, phrase.Of("node %d does not work: %v", f.self, phrase.Detail(h.Alive)),
			phrase.Next("see_log", "see its log"))
	}
}

// addDisk reports a disk that fails, fills up or is slow.
func (f *nodeFindings) addDisk(h *flotilla.Health, free int64) {
	if h.Disk != nil {
		f.report(findings.Disk, phrase.Of("node %d: %v", f.self, phrase.Detail(h.Disk)), diskRemedy(h.Disk))
	} else if isDiskLow(free) {
		f.report(
			findings.DiskLow,
			phrase.Of("node %d has under %d GiB of disk space left", f.self, lowDiskBytes>>30),
			phrase.Next("free_disk", "enlarge that disk, or remove other files from it"),
		)
	} else if h.Filling {
		f.report(
			findings.DiskFilling,
			phrase.Of("node %d has little disk space left for the size of its replicas", f.self),
			phrase.Next("wait_or_enlarge", "replicas move by themselves if another node has space; if this lasts, enlarge the disk or add a node"),
		)
	}

	if h.SlowDisk && h.Disk == nil {
		f.report(
			findings.DiskSlow,
			phrase.Of("node %d has a slow disk, and hands its leaderships to other nodes", f.self),
			phrase.Next("check_disk", "check that disk, and what else uses it"),
		)
	}
}

// addReplicas reports the replicas that are being rebuilt, or differ from those of other nodes.
func (f *nodeFindings) addReplicas(h *flotilla.Health, free int64, nameOf func(wire.GroupID) string) {
	if len(h.Rebuilding) > 0 {
		const wait = "wait, and keep the other nodes running"
		next := phrase.Next("wait", wait)
		if isDiskLow(free) || h.Filling {
			next = phrase.Next("wait_or_free_disk", fmt.Sprintf(
				"%s; if node %d lacks the disk space for a snapshot, its log says how much is needed", wait, f.self),
				fmt.Sprint("node ", f.self))
		}
		f.report(
			findings.Rebuilding,
			phrase.Of("node %d does not vote yet in %s", f.self, phrase.Groups(h.Rebuilding, nameOf)),
			next,
		)
	}

	if len(h.Disputed) > 0 { // The text names no node, so that a survey lists it only once.
		f.report(
			findings.ReplicasDisagree,
			phrase.Of("the replicas differ, and no majority of them agrees, in %s", phrase.Groups(h.Disputed, nameOf)),
			phrase.Next("start_or_choose", "start the members that are down; if all run, choose a replica to keep"),
		)
	}
	// A spared replica differs from the majority, but cannot safely be discarded.
	if len(h.Spared) > 0 {
		f.report(
			findings.ReplicaOutvoted,
			phrase.Of("node %d differs from a majority, and still serves, in %s",
				f.self, phrase.Groups(h.Spared, nameOf)),
			phrase.Next("see_log", "its log says why; move earlier files out of its diverged/, free disk space, or start missing voters"),
		)
	}

	if len(h.Diverged) > 0 {
		f.report(
			findings.ReplicaDiverged,
			phrase.Of("node %d has differed from a majority in %s", f.self, phrase.Groups(h.Diverged, nameOf)),
			phrase.Next("inspect_files", "that replica is or was rebuilt; look for the cause with the files in diverged/ of that data directory, then remove them"),
		)
	}
}

// addCertificate reports a certificate that has expired, or soon will.
func (f *nodeFindings) addCertificate(expiry pki.Expiry, now time.Time) {
	renew := phrase.Next("renew_certificate",
		fmt.Sprintf("issue a new one with `flotilla cert node` or at your CA service, copy it to node %d, and send SIGHUP there", f.self),
		fmt.Sprint("node ", f.self))
	// It is the CA's certificate that expires first, and not the node's own.
	if expiry.Authority {
		renew = phrase.Next("renew_ca", expiry.Next())
	}

	warning := expiry.Warning(now)
	if now.After(expiry.At) {
		f.report(findings.CertificateExpired, phrase.Of("%s", warning), renew)
	} else if warning != "" {
		f.report(findings.CertificateExpiring, phrase.Of("%s", warning), renew)
	}
}

// upgradeFindings returns a reminder to finalize the upgrade if the cluster's level, at, is below
// the highest that this program knows. The text names no node, so that a survey lists it only once.
// While the node is below the minimum serving level, it reports that obstacle instead.
func upgradeFindings(v *catalog.View, minLevel *flotilla.FloorObstacle) []protocol.Finding {
	if minLevel != nil {
		return []protocol.Finding{emit.Finding(findings.UpgradeBlocked,
			phrase.Of("nodes of flotilla %s serve no client until the cluster has upgrade level %d, and %s",
				level.Top.Release(), level.MinServing, minLevel.Why),
			phrase.Next("reach_floor", minLevel.Next))}
	}
	finalize := phrase.Next("finalize",
		"once all nodes are upgraded and none is to go back, run `"+level.FinalizeCommand+"`")
	if at := v.Level(); at < level.Top {
		return []protocol.Finding{emit.Finding(findings.UpgradePending,
			phrase.Of("the cluster is at upgrade level %d of %d: nodes can go back to flotilla %s, and new features are off",
				at, level.Top, at.Release()),
			finalize)}
	}
	if waiting := waitingMachineVersion(v); waiting != "" {
		text := phrase.Of("an upgrade waits: %s", waiting)
		return []protocol.Finding{emit.Finding(findings.UpgradePending, text, finalize)}
	}
	return nil
}

// diskRemedy returns the next step for the fault of a disk, as flotilla.Health.Disk gives it.
func diskRemedy(fault error) phrase.Step {
	if errors.Is(fault, flotilla.ErrReverted) {
		return findings.AskMember
	}
	return phrase.Next("free_or_check_disk",
		"if the disk is full, enlarge it, or delete a keyspace or other files on it; if it hangs, check the device")
}

// httpAddress returns the address at which others can reach a node's HTTP listener. listener is the
// address that it listens on, and peer is the address of that node in the cluster. The result is ""
// if the listener is on loopback and the node is not, because a link to it would lead to the user's
// own machine.
func httpAddress(listener, peer string) string {
	host, port, err := net.SplitHostPort(listener)
	peerHost, _, _ := net.SplitHostPort(peer)
	local := func(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }
	switch {
	case err != nil, local(host) && !local(peerHost):
		return ""
	case host == "", net.ParseIP(host).IsUnspecified():
		// The listener is on all interfaces, so it is reachable at the node's own address.
		return net.JoinHostPort(peerHost, port)
	}
	return listener
}

// asClient returns the configuration with which a node dials others as a client. The configuration
// includes a new socket, which the client closes.
func (n node) asClient(addrs []string) (cfg client.Config, err error) {
	cfg = client.Config{Endpoints: addrs, TLS: n.host.TLS().DialNodeAcrossReloads(protocol.ALPN, wire.NoNode)}
	if n.clientSocket != nil {
		cfg.Conn = n.clientSocket()
		return cfg, nil
	}
	host, _, _ := net.SplitHostPort(n.host.Addr())
	cfg.Conn, err = net.ListenPacket("udp", net.JoinHostPort(host, "0"))
	return cfg, err
}

// revocationFindings reports that this node's own certificate, leaf, is revoked in v.
func revocationFindings(v *catalog.View, leaf *x509.Certificate) []protocol.Finding {
	if certauth.CheckRevoked(v, leaf) == nil {
		return nil
	}
	self := v.Identity.NodeID
	return []protocol.Finding{emit.OnNode(self, findings.CertificateRevoked,
		phrase.Of("the certificate of node %d is revoked, and peers refuse it", self),
		phrase.Next("replace_certificate", "issue a new one with `flotilla cert node`, and restart that node"))}
}
