package flotilla

import (
	"crypto/x509"
	"errors"
	"slices"

	"flotilla/catalog"
	"flotilla/catalog/steward"
	"flotilla/internal/format/level"
	"flotilla/internal/tenant/certauth"
	"flotilla/quictransport/framing"
	"flotilla/quictransport/pki"
	"flotilla/raft/multiraft"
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
		Upgraded:  top >= level.Tenants,
		Level:     uint8(top),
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

// checkPeerCertificate returns an error if a peer or a joiner must be refused because its
// certificate c is revoked.
//
// Versions before 0.6 let a member take part with such a certificate, and refusing it in the middle
// of a rolling upgrade could cost the quorum. So a member is refused only from upgrade level 6 on,
// which the cluster does not reach while it has one (hasRevokedCertificate).
func (h *Host) checkPeerCertificate(c *x509.Certificate) error {
	v := h.catalog.View()
	err := certauth.CheckRevoked(v, c)
	if err != nil && v.Level() < level.Version06 && isOfMember(v, c) {
		return nil
	}
	return err
}

// isOfMember reports whether c is the certificate of a node that has joined and is not removed.
func isOfMember(v *catalog.View, c *x509.Certificate) bool {
	name, _, err := pki.RightsOf(c)
	// Doubtful returns the members that fail a test.
	members := v.Doubtful(func(catalog.Node) bool { return false })
	return err == nil && slices.Contains(members, name.Node)
}

// hasRevokedCertificate reports whether node id is this node or a connected peer, and shows a
// certificate that is revoked.
func (h *Host) hasRevokedCertificate(id NodeID) bool {
	return certauth.CheckRevoked(h.catalog.View(), h.transport.Certificate(id)) != nil
}

// validateMetadata checks a command before it is queued for the log of group 0, the metadata group.
// The steward may refuse a command only for now, with CodeNotApplied. validateMetadata returns that
// refusal as multiraft.NotYet, the type by which the Raft engine tells it from the refusal of an
// invalid command.
func (h *Host) validateMetadata(command []byte) error {
	err := h.steward.Vet(command)
	if e, ok := errors.AsType[*Error](err); ok && e.Code == CodeNotApplied {
		return multiraft.NotYet(e.Detail)
	}
	return err
}

// logLevel logs the cluster's upgrade level: when the node begins to serve, and whenever it rises
// afterwards.
func (h *Host) logLevel(message string) {
	at := h.catalog.View().Level()
	args := []any{"upgrade_level", at, "oldest_version", at.Release()}
	if at < level.Top {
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
	h.log.Warn("this node has raised the cluster's upgrade level: older versions cannot return",
		"upgrade_level", to, "cause", cause)
}
