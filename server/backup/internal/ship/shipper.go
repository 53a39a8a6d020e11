package ship

import (
	"log/slog"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/timeline"
	"flotilla/server/keyspaces"
)

// Shipper is the set of jobs that carry out the continuous backup at one node. Each job owns its
// state, and lists the jobs that it uses in its own fields.
//
// The jobs read only committed commands, so a bucket that is slow or down delays no write.
type Shipper struct {
	*local.Node
	Positions *progress.Positions
	timeline.Jobs

	trigger     *roundTrigger
	rounds      *rounds
	Packer      *packer
	UploadJobs  *uploadJobs
	Saver       *snapshotSaver
	rewrites    *rewrites
	Audits      *audits
	Auditor     *auditor
	Sorter      *sorter
	Retention   *retention
	Maintenance *maintenance
	coverage    *coverage
	Deletions   *deletions
	Stopper     *stopper
	Configurer  *configurer
	Reporter    *reporter
}

// Start starts the jobs at a node. dir is the node's data directory, and log may be nil.
func Start(node *keyspaces.Node, dir string, log *slog.Logger) *Shipper {
	n := local.NewNode(node, dir, log)
	s := &Shipper{Node: n, trigger: &roundTrigger{requests: make(chan func(), 1)}}
	s.Audits = &audits{Node: n, results: map[flotilla.GroupID]auditResult{}}
	s.Positions = progress.New(n, s.Audits.forgetAll)
	s.Audits.positions = s.Positions
	s.Jobs = timeline.NewJobs(n, s.Positions, timeline.Hooks{
		RequestRound: s.trigger.requestRound,
		RequestAudit: s.Audits.request,
		AfterListing: s.Audits.loadWatermarks,
	})
	s.createUploaders()
	s.createMaintainers()
	s.createCommands()

	s.serve()
	node.SetShipper(keyspaceObserver{n, s.Positions, s.Deletions})
	node.SetBackupFigures(s.Reporter.KeyspaceStatus)
	s.Tasks.Go(s.rounds.run)
	s.Tasks.Go(func() { s.Guard.Loop(s.Ctx, local.PanicLabel, s.rounds.watchCatalog) })
	s.Jobs.Start()
	s.StartOnceServing(s.Maintenance.runMaintenance)
	s.StartOnceServing(s.Deletions.finishDeletions)
	return s
}

// createUploaders creates the jobs that upload new data.
func (s *Shipper) createUploaders() {
	s.UploadJobs = &uploadJobs{Node: s.Node}
	s.rewrites = &rewrites{Node: s.Node, forks: s.Forks, gate: s.Gate, of: map[string]failedRewrite{}}
	s.Saver = &snapshotSaver{
		Node:       s.Node,
		positions:  s.Positions,
		forks:      s.Forks,
		reconciler: s.Reconciler,
		audits:     s.Audits,
		uploadJobs: s.UploadJobs,
		rewrites:   s.rewrites,
	}
	s.coverage = &coverage{Node: s.Node, positions: s.Positions, forks: s.Forks, audits: s.Audits, saver: s.Saver}
	s.Packer = &packer{
		Node:        s.Node,
		positions:   s.Positions,
		forks:       s.Forks,
		audits:      s.Audits,
		uploadJobs:  s.UploadJobs,
		coverage:    s.coverage,
		gaps:        map[flotilla.GroupID]flotilla.Index{},
		namingTimes: map[flotilla.GroupID]int64{},
	}
	s.rounds = &rounds{
		Node:       s.Node,
		positions:  s.Positions,
		forks:      s.Forks,
		forkCheck:  s.ForkCheck,
		gate:       s.Gate,
		gone:       s.Gone,
		heartbeats: s.Heartbeats,
		registry:   s.Registry,
		audits:     s.Audits,
		trigger:    s.trigger,
		packer:     s.Packer,
		saver:      s.Saver,
	}
}

// createMaintainers creates the jobs that keep the folder in order.
func (s *Shipper) createMaintainers() {
	s.Retention = &retention{Node: s.Node, reconciler: s.Reconciler, audits: s.Audits}
	s.Sorter = &sorter{Node: s.Node, gone: s.Gone, audits: s.Audits, retention: s.Retention, rewrites: s.rewrites}
	s.Auditor = &auditor{
		Node:      s.Node,
		positions: s.Positions,
		gate:      s.Gate,
		registry:  s.Registry,
		audits:    s.Audits,
		saver:     s.Saver,
	}
	s.Maintenance = &maintenance{
		Node:       s.Node,
		positions:  s.Positions,
		forks:      s.Forks,
		gate:       s.Gate,
		gone:       s.Gone,
		leftBehind: s.LeftBehind,
		reconciler: s.Reconciler,
		audits:     s.Audits,
		auditor:    s.Auditor,
		retention:  s.Retention,
		rewrites:   s.rewrites,
		saver:      s.Saver,
		sorter:     s.Sorter,
	}
}

// createCommands creates the jobs that answer operators and the keyspaces' lifecycle.
func (s *Shipper) createCommands() {
	looks := &lastLooks{
		Node:      s.Node,
		positions: s.Positions,
		gate:      s.Gate,
		registry:  s.Registry,
		audits:    s.Audits,
		saver:     s.Saver,
	}
	s.Deletions = &deletions{
		Node:       s.Node,
		positions:  s.Positions,
		coverage:   s.coverage,
		uploadJobs: s.UploadJobs,
		looks:      looks,
		trigger:    s.trigger,
	}
	s.Stopper = &stopper{
		Node:       s.Node,
		positions:  s.Positions,
		heartbeats: s.Heartbeats,
		coverage:   s.coverage,
		uploadJobs: s.UploadJobs,
		looks:      looks,
		saver:      s.Saver,
		trigger:    s.trigger,
	}
	s.Configurer = &configurer{
		Node:       s.Node,
		heartbeats: s.Heartbeats,
		registry:   s.Registry,
		audits:     s.Audits,
		prober:     prober{s.Node},
		stopper:    s.Stopper,
	}
	s.Reporter = &reporter{
		Node:          s.Node,
		positions:     s.Positions,
		heartbeats:    s.Heartbeats,
		missingWrites: s.MissingWrites,
		audits:        s.Audits,
		deletions:     s.Deletions,
	}
}

// serve makes the jobs answer the other nodes.
func (s *Shipper) serve() {
	progressService.Serve(s.Host, s.Auditor.ServeProgress)
	auditService.Serve(s.Host, s.Audits.serveAudit)
	takeOverService.Serve(s.Host, s.Packer.serveTakeOver)
	lagService.Serve(s.Host, s.Deletions.serveLag)
	savedRowService.Serve(s.Host, s.Deletions.serveSavedRow)
	shipNowService.Serve(s.Host, s.trigger.serveShipNow)
	lastWritesService.Serve(s.Host, s.Stopper.ServeLastWrites)
	ProbeService.Serve(s.Host, s.Configurer.prober.serveProbe)
	s.Positions.Serve()
	s.Jobs.Serve()
}

// AllHandlers returns the administrative commands that the jobs carry out.
func (s *Shipper) AllHandlers() []part.Handler {
	showLastSettings := part.Handle(ops.ShowLastSettings, part.Plain(s.Configurer.HandleShowLastSettings))
	return append(s.Jobs.Handlers(), showLastSettings)
}
