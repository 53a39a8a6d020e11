//go:build integration

package disaster_test

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
)

// waitForShipping lets more simulated time pass than the backup takes to upload a change.
func waitForShipping() { time.Sleep(11 * time.Second) }

// restoreInPlace is `keyspace restore NAME --at TIME`, from the cluster's own backup at place.
func (s *site) restoreInPlace(location, name string, at time.Time) error {
	s.t.Helper()
	reader, err := backup.Open(s.ctx, from(location).Source)
	testenv.Must(s.t, err)
	defer reader.Close()
	state, err := reader.Restore(s.ctx, name, backup.Moment{Time: at})
	testenv.Must(s.t, err)
	defer state.Close()
	var file bytes.Buffer
	_, err = state.WriteTo(&file)
	testenv.Must(s.t, err)

	_, err = keyspacerestore.Keyspace(s.ctx, s.Client(), keyspacerestore.Request{
		Name:          name,
		Options:       client.RestoreOptions{State: true, Replace: true},
		Source:        keyspacerestore.FromBackup(reader, name, state, true),
		Timeout:       time.Minute,
		Confirm:       func(bool) error { return nil },
		ConfirmAccess: func(backup.Terms) error { return nil },
		Data:          func() io.Reader { return &file },
	})
	return err
}

// newCertificateFinds reports whether a client with a new certificate for a keyspace finds a key.
func (s *site) newCertificateFinds(keyspace, key string) bool {
	s.t.Helper()
	certificate := s.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: keyspace})
	kv := pb.NewKVClient(s.Dial(1, keyspace, etcdtest.WithTLS(certificate)))
	r, err := kv.Range(s.ctx, &pb.RangeRequest{Key: []byte(key)})
	testenv.Must(s.t, err)
	return r.Count > 0
}

// Two tenants are locked out, and then get new bases because the backup moves. Only one of them is
// deleted with --revoke.
func TestARevocationBeforeTheLastBaseOpensNoFormerTenantsKeys(t *testing.T) {
	onSiteWith(t, etcdtest.Options{TLS: true}, 0, func(t *testing.T, s *site) {
		admin, location := s.Client(), t.TempDir()
		names := []string{"revoked", "deleted"}
		for _, name := range names {
			s.Create(name)
			s.put(1, name, "former")
		}
		testenv.Must(t, admin.ConfigureBackup(s.ctx, catalog.Backup{To: t.TempDir()}))
		waitForShipping()
		for _, name := range names {
			testenv.Must(t, admin.Revoke(s.ctx, catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: name}))
		}
		waitForShipping()
		testenv.Must(t, admin.ConfigureBackup(s.ctx, catalog.Backup{To: location}))
		waitForShipping()
		at := time.Now()
		waitForShipping()

		testenv.Must(t, admin.DeleteKeyspaceAndRevoke(s.ctx, "revoked"))
		testenv.Must(t, admin.DeleteKeyspace(s.ctx, "deleted"))
		waitForShipping()
		for _, name := range names {
			s.Create(name)
		}
		waitForShipping()

		for _, name := range names {
			err := s.restoreInPlace(location, name, at)
			_, isRefused := errors.AsType[*keyspacerestore.OtherTenantError](err)
			if !isRefused || s.newCertificateFinds(name, "former") {
				t.Errorf("the restore of %s gives %v", name, err)
			}
		}
	})
}
