//go:build modules

package storage

// go mod tidy does not look into testdata, so it learns here what Kubernetes' tests need.
import (
	_ "k8s.io/apiserver/pkg/storage/cacher"
	_ "k8s.io/apiserver/pkg/storage/cacher/delegator"
	_ "k8s.io/apiserver/pkg/storage/etcd3"
	_ "k8s.io/apiserver/pkg/storage/etcd3/testing"
)
