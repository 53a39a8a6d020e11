package backup

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
)

// timelineJobs is the set of jobs that keep a node from mixing two histories in one folder, and
// that report the writes which the cluster has lost.
type Jobs struct {
	forks         *forkDetector
	forkCheck     *ForkCheck
	registry      *Registry
	heartbeats    *heartbeats
	gate          *Gate
	gone          *goneNodes
	reconciler    *Reconciler
	comparer      *Comparer
	recovery      *RecoveryHandler
	leftBehind    *leftBehind
	missingWrites *MissingWrites
	former        *FormerLocations
	past          *PastNames

	node *Node
}

// timelineHooks are the calls that these jobs make to those that upload and audit.
type Hooks struct {
	// requestRound makes the next round of uploads come early. It must not block.
	requestRound func()
	// requestAudit asks the coordinator to audit a series.
	requestAudit func(ctx context.Context, series uint64)
	// afterListing is called once the node knows what the folder of a target contains.
	afterListing func(context.Context, *target)
}

// newTimelineJobs must be called before the node takes commands, because the fork detector records
// where the node's logs end at its start.
func NewJobs(n *Node, positions *Positions, hooks Hooks) Jobs {
	j := Jobs{node: n}
	j.forks = &forkDetector{Node: n, positions: positions, requestRound: hooks.requestRound}
	j.registry = &Registry{Node: n, positions: positions}
	j.heartbeats = &heartbeats{Node: n, forks: j.forks}
	j.gate = &Gate{Node: n, heartbeats: j.heartbeats, turn: make(chan struct{}, 1)}
	j.gone = &goneNodes{Node: n, forks: j.forks}
	j.reconciler = &Reconciler{Node: n, forks: j.forks}
	j.forkCheck = &ForkCheck{
		Node:         n,
		positions:    positions,
		forks:        j.forks,
		heartbeats:   j.heartbeats,
		registry:     j.registry,
		verifier:     &pieceVerifier{Node: n, positions: positions, forks: j.forks},
		afterListing: hooks.afterListing,
	}
	j.comparer = &Comparer{Node: n, positions: positions, gone: j.gone, heartbeats: j.heartbeats}
	j.recovery = &RecoveryHandler{
		Node:         n,
		positions:    positions,
		comparer:     j.comparer,
		heartbeats:   j.heartbeats,
		registry:     j.registry,
		requestAudit: hooks.requestAudit,
	}
	j.leftBehind = &leftBehind{Node: n, gate: j.gate, recovery: j.recovery}
	search := &lossSearch{Node: n, registry: j.registry}
	j.missingWrites = &MissingWrites{
		Node:       n,
		forks:      j.forks,
		gate:       j.gate,
		leftBehind: j.leftBehind,
		reconciler: j.reconciler,
		search:     search,
		turn:       make(chan struct{}, 1),
	}
	j.former = &FormerLocations{Node: n, heartbeats: j.heartbeats, missingWrites: j.missingWrites, search: search}
	j.past = &PastNames{Node: n, search: newPastSearch()}

	j.heartbeats.loadHeartbeats()
	j.forks.knownHistory() // The first call records the node's start.
	return j
}

// serve makes the jobs answer the other nodes.
func (j *Jobs) serve() {
	host, logs := j.node.host, &logService{j.node}
	historyService.Serve(host, j.forks.serveHistory)
	entriesService.Serve(host, logs.serveEntries)
	leadersService.Serve(host, logs.serveLeaders)
	missingWritesService.Serve(host, j.missingWrites.serveMissingWrites)
	tellBeatService.Serve(host, j.heartbeats.serveTellBeat)
	askBeatService.Serve(host, j.heartbeats.serveAskBeat)
	askEarlierBeatService.Serve(host, j.heartbeats.serveAskEarlierBeat)
}

// start starts the jobs' loops.
func (j *Jobs) start() {
	j.node.startOnceServing(func() { runHeartbeat(j.gate) })
	j.node.startOnceServing(j.missingWrites.watchMissingWrites)
	j.node.startOnceServing(j.former.visitFormerLocations)
}

// handlers returns the administrative commands that the jobs carry out.
func (j *Jobs) handlers() []part.Handler {
	return []part.Handler{
		part.Handle(ops.ReviewBackup, part.Plain(j.recovery.handleReview)),
		part.Handle(ops.ReviewBackupAt, part.Plain(j.recovery.handleReviewAt)),
		part.Handle(ops.SettleBackup, part.Plain(j.recovery.handleSettle)),
		part.Handle(ops.RestoreGroup, j.recovery.handleRestoreGroup),
		part.Handle(ops.ShowMissingWrites, part.Plain(j.missingWrites.handleShowMissingWrites)),
		part.Handle(ops.SettleMissingWrites, part.Plain(j.missingWrites.handleSettleMissingWrites)),
		part.Handle(ops.ShowLeftTimelines, part.Plain(j.former.handleShowLeftTimelines)),
		part.Handle(ops.ShowHeartbeat, part.Plain(j.comparer.handleShowHeartbeat)),
	}
}
