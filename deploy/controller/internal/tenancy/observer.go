package tenancy

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// observer polls what Kubernetes cannot watch: the flotilla cluster, and the files that are mounted
// into the controller's pod. A poll writes nothing and wakes no sleeping keyspace. Only one
// goroutine may call the methods, but any goroutine may load the field latest.
//
// Each poll produces an observation. The controller compares it with the previous one
// (changedSince), and reconciles the Kubernetes resources that the change concerns. A resource owns
// one or more keyspaces, and has a claim for each.
type observer struct {
	cfg    *Config
	latest atomic.Pointer[observation]

	client *client.Client
	// dialledWith has the certificates that client uses, in PEM.
	dialledWith string
	// polls counts the polls that have listed the keyspaces. failures counts the failed polls in
	// a row.
	polls, failures int
}

// observation is the result of a poll. It is immutable.
type observation struct {
	sharedFacts
	client    *client.Client
	keyspaces map[string]keyspaceFacts
}

// sharedFacts are the part of an observation that concerns every resource.
type sharedFacts struct {
	// policy is what the operator allows each namespace, as the file of limits gives it.
	policy policy
	// serverCAs has the CAs with which clients verify the nodes, in PEM.
	serverCAs string
	revoked   certauth.Revocations
	settings  map[string]string
	reachable bool
	// A resource has a main keyspace, and may have further ones, its shards. mainFault says why a
	// client would refuse the nodes' certificates at the address of a main keyspace, and shardFault
	// says the same for a shard. Each is empty if there is no such problem.
	mainFault, shardFault string
}

// keyspaceFacts are the facts about a keyspace whose change calls for a reconcile. obstacle says
// what keeps its clients from reading or writing, if anything.
type keyspaceFacts struct {
	group               wire.GroupID
	quotaBytes, caCount int64
	size                string
	obstacle            serving.Obstacle
}

// lastRevoked returns the latest time at which one of the claimed keyspaces had all its
// certificates revoked, or 0 if none had.
func lastRevoked(all certauth.Revocations, claims []*claim) (at uint64) {
	for _, c := range claims {
		r, _ := all.Find(catalog.RevokedKeyspace, c.Keyspace)
		at = max(at, r.At)
	}
	return at
}

// poll replaces the latest observation. Whatever it cannot read keeps its previous value. claimed
// lists the keyspaces that any resource owns.
func (o *observer) poll(ctx context.Context, claimed []string) error {
	reading, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()
	next := *o.latest.Load()
	filesErr := o.readFiles(&next)
	err := o.readCluster(reading, claimed, &next)
	if err == nil {
		o.failures = 0
		next.reachable = true
		// This sets mainFault and shardFault.
		o.readAddresses(ctx, &next)
	} else {
		o.failures++
		if o.readOutage(ctx, &next) || o.failures >= pollsUntilUnreachable {
			next.reachable = false
			// Drop the client. A new one starts from the configured endpoints again, and so also
			// works if the cluster has been replaced by a restored one.
			o.close()
		}
	}
	o.latest.Store(&next)
	return errors.Join(filesErr, err)
}

// readOutage is called after a failed poll, and reports whether group 0 has no quorum. It asks for
// the same report as `flotilla status`, which works without a quorum.
//
// If group 0 has no quorum, or too many polls have failed, readOutage replaces the facts about the
// keyspaces in into. The new facts have only each keyspace's obstacle, as that report shows it. The
// next poll that succeeds restores the other facts.
func (o *observer) readOutage(ctx context.Context, into *observation) bool {
	ctx, cancel := context.WithTimeout(ctx, pollInterval/2)
	defer cancel()
	status, _ := client.StatusOf(ctx, o.clientConfig()) // after an error, status is empty
	noQuorum := slices.ContainsFunc(status.Groups, func(g protocol.GroupStatus) bool {
		return g.ID == wire.MetadataGroup && g.State == protocol.GroupLeaderless
	})
	if !noQuorum && o.failures < pollsUntilUnreachable {
		return false
	}
	into.keyspaces = map[string]keyspaceFacts{}
	for _, k := range status.Keyspaces {
		into.keyspaces[k.Name] = keyspaceFacts{obstacle: serving.Check(k)}
	}
	return noQuorum
}

// readFiles reloads the controller's credentials, and reads the namespaces' limits and the nodes'
// CAs into the observation. A value whose file cannot be read stays as it was.
func (o *observer) readFiles(into *observation) error {
	limits, limitsErr := readPolicy(o.cfg.LimitsFile)
	if limitsErr == nil {
		into.policy = limits
	}
	reloadErr := o.cfg.Credentials.Reload()
	further, caErr := readServerCAs(o.cfg.ServerCAFile)
	if caErr == nil {
		into.serverCAs = string(certPEM(o.cfg.Credentials.Current().CAs...)) + further
	}
	return errors.Join(limitsErr, reloadErr, caErr)
}

// readServerCAs returns the certificates in the file at path, in PEM. The result is handed to
// tenants, so anything else in the file, such as a private key, is left out.
func readServerCAs(path string) (string, error) {
	if path == "" {
		return "", nil
	}
	text, err := textutil.ReadFile(path, maxFileBytes)
	if err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	cas, _, err := pki.ParseAuthorities([]byte(text))
	if err != nil {
		return "", fmt.Errorf("read the CAs in %s: %w", path, err)
	}
	return string(certPEM(cas...)), nil
}

// readCluster reads the cluster's settings, keyspaces and revocations into the observation. After
// an error, all three stay as they were. claimed lists the keyspaces that any resource owns.
func (o *observer) readCluster(ctx context.Context, claimed []string, into *observation) error {
	if err := o.connect(ctx); err != nil {
		return err
	}
	into.client = o.client
	settings, err := o.client.Settings(ctx)
	if err != nil {
		return err
	}

	list, err := o.client.Keyspaces(ctx)
	if err != nil {
		return err
	}

	o.polls++
	keyspaces := make(map[string]keyspaceFacts, len(list))
	for _, k := range list {
		facts := into.keyspaces[k.Name]
		facts.group = k.Group
		facts.caCount = k.Authorities
		facts.obstacle = serving.Check(k)
		// If the cluster has no figures for the keyspace this time, the previous ones stay.
		if k.Measured {
			facts.quotaBytes = k.QuotaBytes
			// Refresh the size only now and then, so that a growing keyspace is not reconciled
			// after every poll.
			if facts.size == "" || o.polls%pollsPerSize == 0 {
				facts.size = roundedQuantity(k.SizeBytes)
			}
		}
		keyspaces[k.Name] = facts
	}

	// RevocationsInUse returns the revocations of the existing keyspaces, and of those that it is
	// given. Give it the keyspaces that are claimed but missing.
	missing := slices.DeleteFunc(slices.Clone(claimed), func(name string) bool {
		_, exists := keyspaces[name]
		return exists
	})
	revoked, err := o.client.RevocationsInUse(ctx, missing...)
	if err != nil {
		return err
	}

	into.revoked = revoked
	into.settings = settings
	into.keyspaces = keyspaces
	return nil
}

// connect dials if there is no client, or if the certificates have changed. Reconciles that still
// use the old client fail and are retried.
func (o *observer) connect(ctx context.Context) error {
	credentials := o.cfg.Credentials.Current()
	certificates := string(certPEM(credentials.Certificate.Leaf)) + string(certPEM(credentials.CAs...))
	if o.client != nil && certificates == o.dialledWith {
		return nil
	}
	c, err := client.Dial(ctx, o.clientConfig())
	if err != nil {
		return err
	}
	o.close()
	o.client, o.dialledWith = c, certificates
	return nil
}

func (o *observer) clientConfig() client.Config {
	return client.Config{Endpoints: o.cfg.Endpoints, TLS: o.cfg.Credentials.DialNodeAcrossReloads(pki.ClientProtocol, wire.NoNode)}
}

func (o *observer) close() {
	if o.client != nil {
		_ = o.client.Close() // the client is discarded, so an error does not matter
		o.client = nil
	}
}

// changedSince compares o with an earlier observation. The returned function takes the keyspaces
// that a resource uses, and reports whether a change concerns that resource. A change of
// sharedFacts concerns all resources.
func (o *observation) changedSince(before *observation) func(recordUsage) bool {
	forAll := !reflect.DeepEqual(o.sharedFacts, before.sharedFacts)
	return func(usage recordUsage) bool {
		return forAll ||
			slices.ContainsFunc(usage.keyspaces, func(name string) bool {
				return o.keyspaces[name] != before.keyspaces[name]
			})
	}
}
