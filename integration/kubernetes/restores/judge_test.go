//go:build manual

package restores

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

// judge follows every change of a site's objects during one round, and tries the certificates when
// the round asks for it.
type judge struct {
	site *site

	mu struct {
		sync.Mutex
		// hasData has the keyspaces that were never lost, and those whose restore has begun.
		hasData map[string]bool
		ready   map[*tenant]condition
		// issued has the certificates that have appeared in Secrets during the round, and are not
		// from before.
		issued map[*tenant][]client
	}
}

// startJudge begins the watches, which call reject with their verdict. stop ends them, and may be
// called again.
func startJudge(s *site, reject context.CancelCauseFunc) (j *judge, stop func()) {
	j = &judge{site: s}
	j.mu.hasData, j.mu.ready, j.mu.issued = map[string]bool{}, map[*tenant]condition{}, map[*tenant][]client{}
	ctx, cancel := context.WithCancel(s.ctx)
	var watches sync.WaitGroup
	for _, in := range s.collections() {
		next, err := s.api.watch(ctx, in)
		if err != nil {
			reject(err)
			break
		}
		watches.Go(func() {
			err := j.follow(ctx, next)
			if ctx.Err() == nil {
				reject(fmt.Errorf("the watch of %s: %w", in, err))
			}
		})
	}

	return j, func() {
		cancel()
		watches.Wait()
	}
}

// follow judges the events of one watch until one is wrong or the watch ends.
func (j *judge) follow(ctx context.Context, next func() (event, error)) error {
	for {
		e, err := next()
		if err != nil {
			return err
		}
		if e.Type == "DELETED" || e.Object.Metadata.DeletionTimestamp != "" {
			return fmt.Errorf("%s is deleted", e.Object.Metadata.Name)
		}

		for _, k := range j.site.tenants {
			if _, isSecret := k.secrets[e.Object.path()]; isSecret {
				err = j.noteSecret(k, e.Object)
			} else if e.Object.path() == k.resource.path() {
				err = j.noteReady(ctx, k, e.Object.ready())
			}
			if err != nil {
				return err
			}
		}
	}
}

func (j *judge) noteSecret(k *tenant, secret object) error {
	c, err := k.clientIn(secret, "new")
	if err != nil {
		return fmt.Errorf("%s has no usable certificate: %w", secret.Metadata.Name, err)
	}
	same := func(other client) bool { return other.certificate.Leaf.Equal(c.certificate.Leaf) }
	j.mu.Lock()
	defer j.mu.Unlock()
	if !slices.ContainsFunc(k.clients, same) && !slices.ContainsFunc(j.mu.issued[k], same) {
		j.mu.issued[k] = append(j.mu.issued[k], c)
	}
	return nil
}

// noteReady demands that a resource which has become ready has the data of all its keyspaces. It
// reads as the operator, so the verdict does not depend on the tenant's certificates.
func (j *judge) noteReady(ctx context.Context, k *tenant, ready condition) error {
	if ready.Status == "True" && j.readyOf(k).Status != "True" {
		for _, keyspace := range k.keyspaces {
			if !j.hasData(keyspace) {
				return fmt.Errorf("%v is Ready, although the data of keyspace %s is not restored", k, keyspace)
			}
			err := j.site.call(
				ctx,
				j.site.operator,
				rig.ServerName(keyspace),
				func(ctx context.Context, kv pb.KVClient) error {
					return readKey(ctx, kv, keyspace)
				},
			)
			if err != nil {
				return fmt.Errorf("%v is Ready, but in keyspace %s: %w", k, keyspace, err)
			}
		}
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	j.mu.ready[k] = ready
	return nil
}

func (j *judge) readyOf(k *tenant) condition {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.mu.ready[k]
}

func (j *judge) issuedTo(k *tenant) []client {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.mu.issued[k])
}

func (j *judge) hasData(keyspace string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.mu.hasData[keyspace]
}

// expectData must be called before the keyspaces come back, since the controller may see
// them first.
func (j *judge) expectData(keyspaces ...string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, keyspace := range keyspaces {
		j.mu.hasData[keyspace] = true
	}
}

// checkReady demands that every resource is ready now.
func (j *judge) checkReady(context.Context) error {
	return j.checkConditions("be Ready", func(c condition) bool { return c.Status == "True" })
}

// namesRestore matches a message that names the command which brings the data back.
var namesRestore = regexp.MustCompile(`(keyspace|cluster) restore`)

// checkMissing demands that every resource is now waiting for its data.
func (j *judge) checkMissing(context.Context) error {
	return j.checkConditions("report KeyspaceMissing and name the restore", func(c condition) bool {
		return c.Status == "False" && c.Reason == "KeyspaceMissing" && namesRestore.MatchString(c.Message)
	})
}

func (j *judge) checkConditions(what string, wanted func(condition) bool) (err error) {
	for _, k := range j.site.tenants {
		if ready := j.readyOf(k); !wanted(ready) {
			err = errors.Join(err, fmt.Errorf("%v should %s, and has %v", k, what, ready))
		}
	}
	return err
}

// checkKeyspaces demands that the node has exactly the keyspaces whose data should be there.
func (j *judge) checkKeyspaces() (err error) {
	existing := j.site.listKeyspaces()
	for _, keyspace := range existing {
		if !j.hasData(keyspace) {
			err = errors.Join(err, fmt.Errorf("keyspace %s was made anew", keyspace))
		}
	}
	for _, keyspace := range j.site.keyspaces() {
		if j.hasData(keyspace) && !slices.Contains(existing, keyspace) {
			err = errors.Join(err, fmt.Errorf("keyspace %s is deleted", keyspace))
		}
	}
	return err
}

// access says whether a certificate may be refused. No certificate may ever open a keyspace that
// lacks the data.
type access int

const (
	mayBeRefused access = iota
	mustWork
)

// checkClients has each client read its key in each keyspace, on a new connection. Those that must
// work also write.
func (j *judge) checkClients(k *tenant, clients []client, due access) error {
	var faults []error
	for _, c := range clients {
		keyspaces := k.keyspaces
		if c.mainOnly {
			keyspaces = keyspaces[:1]
		}

		faults = append(faults, testbed.Map(keyspaces, func(keyspace string) error {
			err := j.site.call(j.site.ctx, c, k.hostOf(keyspace), func(ctx context.Context, kv pb.KVClient) error {
				if err := readKey(ctx, kv, keyspace); err != nil || due == mayBeRefused {
					return err
				}
				_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("/written"), Value: []byte(c.name)})
				return err
			})
			if err == nil || due == mayBeRefused && isRefusal(err) {
				return nil
			}
			return fmt.Errorf("%v: %s, at keyspace %s: %w", k, c.name, keyspace, err)
		})...)
	}
	return errors.Join(faults...)
}

// readKey fails unless the connection leads to the data of this keyspace.
func readKey(ctx context.Context, kv pb.KVClient, keyspace string) error {
	r, err := kv.Range(ctx, &pb.RangeRequest{Key: keyOf(""), RangeEnd: keyOf("\xff")})
	switch {
	case err != nil:
		return err
	case len(r.Kvs) == 0:
		return errors.New("it opens an empty keyspace")
	case !bytes.Equal(r.Kvs[0].Key, keyOf(keyspace)):
		return fmt.Errorf("it opens another keyspace, which has the key %s", r.Kvs[0].Key)
	}
	return nil
}
