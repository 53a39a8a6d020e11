package etcd_test

import (
	"testing"

	"flotilla/internal/testutil/etcdcaller"
	"flotilla/internal/testutil/testenv"
)

var (
	must       = testenv.Must
	passwordOf = etcdcaller.PasswordOf
	withToken  = etcdcaller.WithToken
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	if !testenv.Race() { // with it, idle clusters alone can use up a starved machine
		testenv.Overlap(6)
	}
	m.Run()
}
