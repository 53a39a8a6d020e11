package helm

import (
	"context"
	"fmt"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
)

// refuseOlderImage fails if the cluster's upgrade level is one that this program does not know. The
// jobs run the image that the pods are about to get, so a rollback stops here, before the first pod
// is lost. Nodes that cannot report their level are older than this program.
func refuseOlderImage(ctx context.Context, nodes Nodes) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	if u, err := ops.ShowUpgrade.Call(ctx, nodes, ops.None{}); err == nil && u.Level > level.Top {
		return &RefusalError{
			fmt.Sprintf("the cluster is at upgrade level %d, and this image knows levels up to %d", u.Level, level.Top),
			fmt.Sprintf("use an image of flotilla %s or later", u.OldestVersion),
		}
	}
	return nil
}

// finalize raises the cluster to r.UpgradeLevel, once all pods run a version that knows it. It
// never goes further, so a value that is left over from an earlier upgrade still allows a rollback
// of the next one.
func (r *Release) finalize(ctx context.Context, pods int) error {
	if r.UpgradeLevel == 0 {
		return nil
	}
	return r.awaitOrRefuse(ctx, func() error {
		nodes, _, err := r.connect(ctx, pods)
		if err != nil {
			return err
		}
		defer nodes.Close()

		u, err := ops.ShowUpgrade.Call(ctx, nodes, ops.None{})
		switch {
		case err != nil || u.Level >= r.UpgradeLevel:
			return err
		case r.UpgradeLevel != level.Top:
			return &RefusalError{
				fmt.Sprintf("the cluster is at upgrade level %d, and this image can raise it to %d only",
					u.Level, level.Top),
				fmt.Sprintf("set the value 'upgradeLevel' to %d, or to 0 so that you can still roll back", level.Top),
			}
		case u.Top != level.Top:
			return fmt.Errorf("a pod still runs another image, which knows the levels up to %d", u.Top)
		}

		u, err = ops.FinalizeUpgrade.Call(ctx, nodes, ops.None{})
		if err == nil {
			r.Log.Info("finalized the upgrade", "upgrade_level", u.Level)
		}
		return err
	})
}
