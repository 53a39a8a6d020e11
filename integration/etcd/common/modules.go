//go:build modules

package common

// go mod tidy does not look into testdata, so it learns here what the suite needs.
import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/framework/integration"
)
