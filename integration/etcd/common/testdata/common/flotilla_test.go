package common

import (
	"flotilla/integration/etcd/common/runner"
	"flotilla/integration/etcd/common/testdata/integration"

	"go.etcd.io/etcd/tests/v3/framework/config"
)

// This file takes the place of the suite's unit_test.go, which sets the runner if no build tag
// chooses another.
func init() {
	testRunner = &runner.Runner{Adapt: integration.Adapt}
	clusterTestCases = func() []testCase {
		return []testCase{{name: "Keyspace", config: config.ClusterConfig{ClusterSize: runner.Nodes}}}
	}
}

var (
	WithAuth       = integration.WithAuth
	WithAuthToken  = integration.WithAuthToken
	WithEndpoints  = integration.WithEndpoints
	WithHTTP2Debug = integration.WithHTTP2Debug
	WithTCPClient  = integration.WithTCPClient
	WithUnixClient = integration.WithUnixClient
)
