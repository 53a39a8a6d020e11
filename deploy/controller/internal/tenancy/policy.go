package tenancy

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
	"sigs.k8s.io/yaml"

	"flotilla/client/declared"
	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/internal/util/textutil"
)

// policy holds the limits that the cluster's operator sets for each namespace of Kubernetes. Users
// ask for keyspaces by creating Keyspace resources in their namespace, and the controller grants
// what the policy allows. The policy is immutable, and comes from a YAML file such as:
//
//	default:
//	  keyspaces: 5
//	  storage: 64Gi
//	namespaces:
//	  team-a:
//	    keyspaces: 20
//
// A namespace inherits the fields that it leaves out from default, and that inherits them from the
// built-in limits.
type policy struct {
	// fallback applies to each namespace that is not in namespaces.
	fallback   namespaceLimits
	namespaces map[string]namespaceLimits
}

// namespaceLimits holds the limits of one namespace. keyspaces is the number of keyspaces that it
// may have.
type namespaceLimits struct {
	keyspaces int
	// storageBytes bounds the sum, over the namespace's keyspaces, of quota times replicas.
	storageBytes int64
	// quotaBytes bounds the quota of one keyspace, unless it is 0.
	quotaBytes int64
	// adopt has the names of the existing keyspaces that a resource may take over, by naming one in
	// spec.existingKeyspace.
	adopt []string
	// reclaim lets a resource take back a keyspace that the controller has no record of. The
	// keyspace must have the name that the controller would give to a new one for that resource.
	// This is needed when the Kubernetes cluster was lost, and the controller's records with it.
	// It also lets a resource have the data that is retained for an earlier namespace of its name.
	reclaim bool
	// trust has the SHA-256 fingerprints of the CAs that a resource may list in spec.trust.
	trust []string
}

// policyEntry is the form of namespaceLimits in the file. A nil or empty field is not set.
type policyEntry struct {
	Keyspaces *uint16         `json:"keyspaces"`
	Storage   v1alpha1.Scalar `json:"storage"`
	Quota     v1alpha1.Scalar `json:"quota"`
	Adopt     []string        `json:"adopt"`
	Reclaim   *bool           `json:"reclaim"`
	Trust     []string        `json:"trust"`
}

// readPolicy reads the policy from the file at path. It returns the built-in limits if path
// is empty.
func readPolicy(path string) (p policy, err error) {
	var text string
	if path != "" {
		text, err = textutil.ReadFile(path, maxFileBytes)
	}
	if err == nil {
		p, err = parsePolicy(text)
	}
	if err != nil {
		return p, fmt.Errorf("read the limits in %s: %w", path, err)
	}
	return p, nil
}

func parsePolicy(text string) (p policy, err error) {
	var file struct {
		Default    policyEntry            `json:"default"`
		Namespaces map[string]policyEntry `json:"namespaces"`
	}
	if err := yaml.UnmarshalStrict([]byte(text), &file); err != nil {
		return p, err
	}
	if len(file.Default.Adopt)+len(file.Default.Trust) > 0 {
		return p, errors.New("default: adopt and trust belong under one namespace, or any namespace could claim them")
	}

	p.fallback, err = file.Default.over(namespaceLimits{keyspaces: defaultKeyspaces, storageBytes: defaultStorage})
	if err != nil {
		return p, fmt.Errorf("default: %w", err)
	}

	p.namespaces = map[string]namespaceLimits{}
	for namespace, entry := range file.Namespaces {
		p.namespaces[namespace], err = entry.over(p.fallback)
		if err != nil {
			return p, fmt.Errorf("namespace %s: %w", namespace, err)
		}
	}
	return p, nil
}

// over returns the inherited limits base, overridden by the fields that e sets.
func (e policyEntry) over(base namespaceLimits) (namespaceLimits, error) {
	base.adopt = e.Adopt
	if e.Reclaim != nil {
		base.reclaim = *e.Reclaim
	}
	if e.Keyspaces != nil {
		base.keyspaces = int(*e.Keyspaces)
	}
	if e.Storage != "" {
		// Kubernetes writes 64Gi. Accept 64GiB too.
		size, err := resource.ParseQuantity(strings.TrimSuffix(string(e.Storage), "B"))
		if err != nil || size.Sign() < 0 {
			return base, fmt.Errorf("storage %q: want a size such as 64Gi", e.Storage)
		}
		base.storageBytes = math.MaxInt64
		if size.CmpInt64(math.MaxInt64) < 0 { // a huge size stands for no limit
			base.storageBytes = size.Value()
		}
		// Drop an inherited quota, since it was chosen to suit the inherited storage.
		base.quotaBytes = 0
	}

	if e.Quota != "" {
		var err error
		base.quotaBytes, err = declared.ParseQuota(string(e.Quota))
		if err != nil {
			return base, fmt.Errorf("quota %w", err)
		}
	}

	for _, text := range e.Trust {
		sum, err := hex.DecodeString(strings.ReplaceAll(text, ":", ""))
		if err != nil || len(sum) != sha256.Size {
			return base, fmt.Errorf("trust %q: want the SHA-256 fingerprint of a CA, with all 64 digits", text)
		}
		base.trust = append(base.trust, hex.EncodeToString(sum))
	}
	return base, nil
}

// of returns the limits of a namespace.
func (p policy) of(namespace string) namespaceLimits {
	if limits, listed := p.namespaces[namespace]; listed {
		return limits
	}
	return p.fallback
}
