package helm

import (
	"context"
	"errors"
	"net"

	"flotilla/quictransport/pki"
)

var certificateKind = Kind{APIVersion: "cert-manager.io/v1", Name: "Certificate"}

// Issuer names the cert-manager issuer that signs the certificates. It is the field issuerRef of a
// Certificate resource.
type Issuer struct {
	Name  string `json:"name"`
	Kind  string `json:"kind,omitempty"`
	Group string `json:"group,omitempty"`
}

// certManager is an issuer that leaves issuing and renewing the certificates to cert-manager. For
// each certificate it creates a Certificate resource, and cert-manager then fills the Secret.
//
// The chart's templates cannot create these resources. A node's certificate contains the node's id,
// and that is known only at run time, from the roster (roster.go).
type certManager struct{ release *Release }

// ensure creates or updates the Certificate resource for c. It does not wait for the Secret.
func (m certManager) ensure(ctx context.Context, c certificate) error {
	r := m.release
	var names, addresses []string
	for _, host := range c.hosts {
		if net.ParseIP(host) != nil {
			addresses = append(addresses, host)
		} else {
			names = append(names, host)
		}
	}

	spec := map[string]any{
		"secretName": c.secret, "issuerRef": r.Issuer,
		"secretTemplate": map[string]any{"labels": r.labels(), "annotations": KeepAnnotations()},
		"uris":           []string{c.uri()}, "usages": []string{"digital signature", "client auth"},
		"subject":    map[string]any{"organizationalUnits": []string{"flotilla"}},
		"privateKey": map[string]any{"algorithm": "ECDSA", "size": 256, "rotationPolicy": "Always"},
		// Renew at half of the validity. That leaves time for a failed renewal to be repeated
		// before the nodes warn, in the last quarter.
		"duration": r.Validity.String(), "renewBefore": (r.Validity / 2).String(),
	}
	if c.name.Role == pki.RoleNode {
		spec["dnsNames"] = names
		spec["ipAddresses"] = addresses
		spec["usages"] = []string{"digital signature", "client auth", "server auth"}
	} else {
		// etcd's grpc-proxy accepts only a client certificate without a common name, and then lends
		// that certificate's rights to every caller. Setting a common name prevents such use.
		spec["commonName"] = "flotilla-client"
	}

	err := r.API.reapply(ctx, certificateKind, c.secret, r.labels(), map[string]any{"spec": spec})
	if errors.Is(err, ErrNotFound) {
		return &RefusalError{
			"this Kubernetes cluster does not have cert-manager's Certificate resource",
			"install cert-manager, " +
				"or leave certificates.issuerRef empty",
		}
	}
	return err
}

// remove deletes the Certificate resource first, so that cert-manager does not recreate the Secret.
func (m certManager) remove(ctx context.Context, c certificate) error {
	if err := m.release.API.Delete(ctx, certificateKind, c.secret); err != nil {
		return err
	}
	return m.release.API.Delete(ctx, secretKind, c.secret)
}

// uri returns the URI that states in the certificate whose it is and what rights it has, in the
// form that pki.ParseRights reads.
func (c certificate) uri() string {
	switch c.rights.Scope {
	case pki.ScopeKeyspace:
		return c.name.String() + "/keyspace/" + c.rights.Keyspace
	case pki.ScopeMetrics:
		return c.name.String() + "/metrics"
	}
	return c.name.String()
}
