package collect

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/quictransport/pki"
	"flotilla/server/bundle"
	"flotilla/server/etcd/etcdtest"
)

func TestAFileLargerThanAReplyArrivesThroughAPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2})
		noise := make([]byte, 2*ops.MaxReplyBytes)
		_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it never fails
		bundle.NewSource(t.Context(), c.Node(2).Host, nil, map[string]func() any{"noise": func() any { return noise }})
		via, err := client.Direct(c.NativeConfig(1, pki.AllRights()))
		if err != nil {
			t.Fatal(err)
		}
		defer via.Close()

		packed, err := collector{Timeout: time.Minute}.download(
			t.Context(),
			via,
			ops.BundleRequest{Node: 2, File: "noise.json"},
		)
		if err != nil {
			t.Fatal(err)
		}

		var got []byte
		z, err := gzip.NewReader(bytes.NewReader(packed))
		if err != nil || json.NewDecoder(z).Decode(&got) != nil || !bytes.Equal(got, noise) {
			t.Errorf("the %d bytes that have arrived are not the file", len(packed))
		}
	})
}
