package serve

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"path/filepath"

	"flotilla"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/node"
	"flotilla/internal/operator/helm"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// startInPod is node.Start in a pod of the Helm chart. While a node without data waits to join, it
// announces on its HTTP port that it is empty. The chart's jobs recover or restore the cluster only
// on that evidence.
func startInPod(ctx context.Context, cfg node.Config, release shell.Release) (*node.Node, error) {
	host := &cfg.Host
	l, ok := cfg.HTTPListener.(*net.TCPListener)
	if ok && len(host.Join) > 0 && !helm.HoldsData(filepath.Dir(host.Dir), host.NodeID) {
		host.Logger.Warn("this pod has no data, and waits until a quorum of the other nodes takes it in",
			"next", release.DisasterAdvice())
		// If the certificate cannot be loaded, node.Start fails and says why.
		if identity, err := pki.OpenNode(host.TLSDir, host.Cluster, host.NodeID); err == nil {
			cfg.HTTPListener = helm.AnnounceEmpty(
				l, identity, slog.NewLogLogger(host.Logger.Handler(), slog.LevelDebug),
			)
		}
	}
	n, err := node.Start(ctx, cfg)
	return n, adviseInPod(err, release)
}

// adviseInPod replaces the hint of a start error that would tell the operator to change the node's
// flags or directory. In a pod the operator cannot do that, because the chart sets both.
func adviseInPod(err error, release shell.Release) error {
	var hint string
	contradiction, _ := errors.AsType[*flotilla.ContradictionError](err)
	switch {
	case errors.Is(err, flotilla.ErrRemoved), wire.CodeOf(err) == wire.CodeUnsafe:
		hint = "if this node was removed, `" + release.Upgrade() + "` gives the pod a new id"
	case contradiction != nil && (contradiction.Setting == "advertise" || contradiction.Setting == "initial-cluster"):
		// The addresses in the flags contradict those in the data directory. The chart builds them
		// from its value clusterDomain.
		hint = "the volume keeps the value 'clusterDomain' of the first start: set it back; " +
			"if it was wrong, so that the cluster has never served, uninstall for good and install again (docs/reference/helm.md#uninstall)"
	default:
		return err
	}
	failed := *exit.Classify(err)
	failed.Hint = hint
	return &failed
}
