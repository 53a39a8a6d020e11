package timeline

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
)

// Jobs are the parts of this package that run at one node. The package comment says how they work
// together.
type Jobs struct {
	Forks         *ForkDetector
	ForkCheck     *ForkCheck
	Registry      *Registry
	Heartbeats    *Heartbeats
	Gate          *Gate
	Gone          *GoneNodes
	Reconciler    *Reconciler
	Comparer      *Comparer
	Recovery      *RecoveryHandler
	LeftBehind    *LeftBehind
	MissingWrites *MissingWrites
	Former        *FormerLocations
	Past          *PastNames

	node *local.Node
}

// Hooks are the calls from these jobs to the jobs that upload and audit.
type Hooks struct {
	// RequestRound makes the next round of uploads come early. It must not block.
	RequestRound func()
	// RequestAudit asks the coordinator to audit a series.
	RequestAudit func(ctx context.Context, series uint64)
	// AfterListing is called once the node knows what the folder of a target contains.
	AfterListing func(context.Context, *local.Target)
}

// NewJobs connects the jobs of a node. Call it before the node takes commands, because the
// ForkDetector records where the node's logs end at its start.
func NewJobs(n *local.Node, positions *progress.Positions, hooks Hooks) Jobs {
	j := Jobs{node: n}
	j.Forks = &ForkDetector{Node: n, positions: positions, requestRound: hooks.RequestRound}
	j.Registry = &Registry{Node: n, positions: positions}
	j.Heartbeats = &Heartbeats{Node: n, forks: j.Forks}
	j.Gate = &Gate{Node: n, heartbeats: j.Heartbeats, Turn: make(chan struct{}, 1)}
	j.Gone = &GoneNodes{Node: n, forks: j.Forks}
	j.Reconciler = &Reconciler{Node: n, forks: j.Forks}
	j.ForkCheck = &ForkCheck{
		Node:         n,
		positions:    positions,
		forks:        j.Forks,
		heartbeats:   j.Heartbeats,
		registry:     j.Registry,
		Verifier:     &pieceVerifier{Node: n, positions: positions, forks: j.Forks},
		afterListing: hooks.AfterListing,
	}
	j.Comparer = &Comparer{Node: n, positions: positions, gone: j.Gone, heartbeats: j.Heartbeats}
	j.Recovery = &RecoveryHandler{
		Node:         n,
		positions:    positions,
		comparer:     j.Comparer,
		heartbeats:   j.Heartbeats,
		registry:     j.Registry,
		requestAudit: hooks.RequestAudit,
	}
	j.LeftBehind = &LeftBehind{Node: n, gate: j.Gate, recovery: j.Recovery}
	search := &lossSearch{Node: n, registry: j.Registry}
	j.MissingWrites = &MissingWrites{
		Node:       n,
		forks:      j.Forks,
		gate:       j.Gate,
		leftBehind: j.LeftBehind,
		reconciler: j.Reconciler,
		search:     search,
		turn:       make(chan struct{}, 1),
	}
	j.Former = &FormerLocations{Node: n, heartbeats: j.Heartbeats, missingWrites: j.MissingWrites, search: search}
	j.Past = &PastNames{Node: n, search: contents.NewPastSearch()}

	j.Heartbeats.loadHeartbeats()
	j.Forks.knownHistory() // The first call records the node's start.
	return j
}

// Serve makes the jobs answer the other nodes.
func (j *Jobs) Serve() {
	host, logs := j.node.Host, &logService{j.node}
	historyService.Serve(host, j.Forks.serveHistory)
	entriesService.Serve(host, logs.serveEntries)
	leadersService.Serve(host, logs.serveLeaders)
	missingWritesService.Serve(host, j.MissingWrites.serveMissingWrites)
	tellBeatService.Serve(host, j.Heartbeats.serveTellBeat)
	askBeatService.Serve(host, j.Heartbeats.serveAskBeat)
	askEarlierBeatService.Serve(host, j.Heartbeats.serveAskEarlierBeat)
}

// Start starts the jobs' loops.
func (j *Jobs) Start() {
	j.node.StartOnceServing(func() { runHeartbeat(j.Gate) })
	j.node.StartOnceServing(j.MissingWrites.watchMissingWrites)
	j.node.StartOnceServing(j.Former.runVisits)
}

// Handlers returns the administrative commands that the jobs carry out.
func (j *Jobs) Handlers() []part.Handler {
	return []part.Handler{
		part.Handle(ops.ReviewBackup, part.Plain(j.Recovery.handleReview)),
		part.Handle(ops.ReviewBackupAt, part.Plain(j.Recovery.handleReviewAt)),
		part.Handle(ops.SettleBackup, part.Plain(j.Recovery.handleSettle)),
		part.Handle(ops.RestoreGroup, j.Recovery.handleRestoreGroup),
		part.Handle(ops.ShowMissingWrites, part.Plain(j.MissingWrites.handleShowMissingWrites)),
		part.Handle(ops.SettleMissingWrites, part.Plain(j.MissingWrites.HandleSettleMissingWrites)),
		part.Handle(ops.ShowLeftTimelines, part.Plain(j.Former.HandleShowLeftTimelines)),
		part.Handle(ops.ShowHeartbeat, part.Plain(j.Comparer.HandleShowHeartbeat)),
	}
}
