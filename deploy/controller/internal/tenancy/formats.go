package tenancy

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"

	"flotilla/deploy/controller/internal/v1alpha1"
)

// content names one item that the controller can store in a Kubernetes Secret.
//
// A Keyspace resource asks for Secrets in spec.secrets. They give its clients what they need to
// connect: a certificate, its private key, the CAs of the nodes, and the URL. Each program that
// reads such a Secret expects these items under keys of its own choice. "Key" in this file means a
// key of the Secret's map, except in clientKey and signingKey.
//
// This file turns spec.secrets into layouts. A layout gives the name of one Secret, and the key for
// each of its contents.
type content int

const (
	clientCert content = iota
	clientKey
	// serverCAs are the certificates of the CAs with which a client verifies the nodes.
	serverCAs
	// signingBundle is the certificate of the CA that belongs to the Keyspace resource, followed by
	// serverCAs. Kamaji signs client certificates with the first, and verifies the nodes with all.
	signingBundle
	// signingKey is the private key of the CA that belongs to the Keyspace resource.
	signingKey
	endpointURL
)

// formats describes the Secrets of each format. A format is what one consumer, such as HyperShift
// or Kamaji, expects. It may need several Secrets, whose names differ in a suffix. So
// formats[format][suffix][content] is the key under which that Secret holds that content.
var formats = map[string]map[string]map[content]string{
	v1alpha1.FormatTLS: {
		"": {
			serverCAs:   "ca.crt",
			clientCert:  "tls.crt",
			clientKey:   "tls.key",
			endpointURL: "endpoint",
		},
	},
	v1alpha1.FormatHyperShift: {
		"": {
			serverCAs:   "etcd-client-ca.crt",
			clientCert:  "etcd-client.crt",
			clientKey:   "etcd-client.key",
			endpointURL: "endpoint",
		},
	},
	v1alpha1.FormatKamaji: {
		"": {
			signingBundle: "ca.crt",
			signingKey:    "ca.key",
			clientCert:    "tls.crt",
			clientKey:     "tls.key",
			endpointURL:   "endpoint",
		},
	},
	v1alpha1.FormatClusterAPI: {
		"-apiserver-etcd-client": {clientCert: "tls.crt", clientKey: "tls.key"},
		"-etcd":                  {serverCAs: "tls.crt"},
	},
}

// clusterAPILabel names the Cluster that a Secret belongs to. Cluster API selects Secrets by it.
const clusterAPILabel = "cluster.x-k8s.io/cluster-name"

// layout describes one Secret to write.
type layout struct {
	name   string
	keys   map[content]string
	labels map[string]string
	// validity is how long the client certificate is valid. Zero means the controller's default.
	validity time.Duration
}

// layoutsOf returns the layouts of the Secrets that k asks for. If an entry is invalid, it returns
// an error together with the layouts of the valid entries, so that their certificates are still
// renewed.
func layoutsOf(k *v1alpha1.Keyspace) (all []layout, firstErr error) {
	secrets := k.Spec.Secrets
	if len(secrets) == 0 {
		secrets = []v1alpha1.Secret{{Name: k.Name + "-etcd-client"}}
	}
	for _, s := range secrets {
		layouts, err := expand(s)
		firstErr = cmp.Or(firstErr, err)
		for _, l := range layouts {
			if slices.ContainsFunc(all, func(other layout) bool { return other.name == l.name }) {
				firstErr = refuse(reasonInvalid, "spec.secrets has the Secret %s twice", l.name)
			} else {
				all = append(all, l)
			}
		}
	}
	return all, firstErr
}

// expand returns the layouts for one entry of spec.secrets. s.Keys maps a default key of the format
// to the key that the user wants in its place. refuse makes an error that appears in the
// resource's status.
func expand(s v1alpha1.Secret) (layouts []layout, _ error) {
	format, known := formats[cmp.Or(s.Format, v1alpha1.FormatTLS)]
	if !known {
		return nil, refuse(reasonInvalid, "spec.secrets: %q is not a format", s.Format)
	}

	// defaultKeys gathers the keys that the format has, which are those that s.Keys may rename.
	var defaultKeys []string
	for _, suffix := range slices.Sorted(maps.Keys(format)) {
		l := layout{
			name:     s.Name + suffix,
			keys:     map[content]string{},
			validity: time.Duration(s.ValidityDays) * day,
		}
		if faults := validation.IsDNS1123Subdomain(l.name); len(faults) > 0 {
			return nil, refuse(reasonInvalid, "spec.secrets: %q cannot name a Secret: %s", l.name, faults[0])
		}
		if s.Format == v1alpha1.FormatClusterAPI {
			l.labels = map[string]string{clusterAPILabel: s.Name}
		}

		for what, key := range format[suffix] {
			l.keys[what] = cmp.Or(s.Keys[key], key)
			defaultKeys = append(defaultKeys, key)
		}
		// union returns the distinct keys. There are fewer of them than contents if a rename has
		// made two keys equal.
		if len(union(slices.Collect(maps.Values(l.keys)))) < len(l.keys) {
			return nil, refuse(reasonInvalid, "spec.secrets: two keys of %s would have the same name", l.name)
		}
		layouts = append(layouts, l)
	}

	for _, from := range slices.Sorted(maps.Keys(s.Keys)) {
		if !slices.Contains(defaultKeys, from) {
			return nil, refuse(reasonInvalid, "spec.secrets: %s has no key %q to rename, only %q",
				s.Name, from, union(defaultKeys))
		}
		if faults := validation.IsConfigMapKey(s.Keys[from]); len(faults) > 0 {
			return nil, refuse(reasonInvalid, "spec.secrets: %q cannot name a key: %s", s.Keys[from], faults[0])
		}
	}
	return layouts, nil
}
