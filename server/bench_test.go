package server

import (
	"math/rand/v2"
	"testing"
)

// BenchmarkPut1024 is 1,024 callers of one client on one node, consensus and disk taking no time.
func BenchmarkPut1024(b *testing.B) {
	c := newCluster(b, newBackend(4), 1, defaultLimits())
	cl := c.dial(b)
	value := make([]byte, 128)
	b.ReportAllocs()
	b.SetParallelism(512) // times 2 processors
	b.RunParallel(func(pb *testing.PB) {
		k := key(rand.IntN(10_000))
		for pb.Next() {
			if _, err := cl.Put(b.Context(), k, value); err != nil {
				b.Error(err)
				return
			}
		}
	})
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "ops/s")
}

// BenchmarkPut1 is a single caller: the latency from client to machine and back.
func BenchmarkPut1(b *testing.B) {
	c := newCluster(b, newBackend(4), 1, defaultLimits())
	cl := c.dial(b)
	value := make([]byte, 128)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := cl.Put(b.Context(), key(1), value); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkGet1024 is the same with reads.
func BenchmarkGet1024(b *testing.B) {
	c := newCluster(b, newBackend(4), 1, defaultLimits())
	cl := c.dial(b)
	for i := range 100 {
		if _, err := cl.Put(b.Context(), key(i), make([]byte, 128)); err != nil {
			b.Fatal(err)
		}
	}

	b.ReportAllocs()
	b.SetParallelism(512)
	b.RunParallel(func(pb *testing.PB) {
		k := key(rand.IntN(100))
		for pb.Next() {
			if _, err := cl.Get(b.Context(), k); err != nil {
				b.Error(err)
				return
			}
		}
	})
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "ops/s")
}
