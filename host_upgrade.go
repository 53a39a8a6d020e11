package flotilla

import (
	"flotilla/catalog"
	"flotilla/catalog/steward"
	"flotilla/internal/format/level"
	"flotilla/quictransport/framing"
)

// UpgradeStatus is the result of Admin.UpgradeStatus.
type UpgradeStatus = steward.UpgradeStatus

// profile returns what this node tells each peer about its program when they connect. top is the
// highest upgrade level that the program knows. The level of the cluster says which features all
// nodes may use.
func (c *Config) profile(top level.Level) framing.Profile {
	return framing.Profile{
		Keyspaces: c.Keyspaces,
		EtcdAddr:  c.EtcdAddr,
		Upgraded:  true,
		Level:     uint8(top),
		Machine:   c.MachineVersion,
	}
}

// profileOf returns what node n said about its program when it last connected. It returns the zero
// Profile if that connection came from another data directory than the one that the catalog has
// registered for n. A generation identifies a data directory. If n.Generation is 0, any directory
// is accepted.
func (h *Host) profileOf(n catalog.Node) framing.Profile {
	if profile, generation := h.transport.Profile(n.ID); n.Generation == 0 || n.Generation == generation {
		return profile
	}
	return framing.Profile{}
}

// logLevel logs the cluster's upgrade level: when the node begins to serve, and whenever it rises
// afterwards.
func (h *Host) logLevel(message string) {
	at := h.catalog.View().Level()
	args := []any{"upgrade_level", at, "oldest_version", at.Release()}
	if h.cfg.MachineVersion != 0 {
		args = append(args, "machine_version", h.MachineVersion())
	}
	if at < level.Top || h.MachineVersion() < h.cfg.MachineVersion {
		args = append(
			args,
			"next",
			"once all nodes are upgraded and none is to go back, run `"+level.FinalizeCommand+"`",
		)
	}
	h.log.Info(message, args...)
}

// logRaised logs that this node has raised the upgrade level. It is the callback
// steward.Config.Raised.
func (h *Host) logRaised(to catalog.Level, cause string) {
	args := []any{"upgrade_level", to, "cause", cause}
	if required := h.requiredMachineVersion(); required != 0 {
		args = append(args, "machine_version", required)
	}
	h.log.Warn("this node has raised the cluster's upgrade level: older versions cannot return", args...)
}
