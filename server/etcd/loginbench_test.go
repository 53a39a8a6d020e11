package etcd_test

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// BenchmarkAuth compares the calls of a keyspace's owner while Auth is off with those of a user who
// has logged in.
func BenchmarkAuth(b *testing.B) {
	c := etcdtest.Start(b, etcdtest.Options{Nodes: 3, TLS: true, Server: func(c *etcd.Config) { c.Passwords = true }})
	for _, auth := range []string{"off", "on"} {
		c.Create(auth)
		ctx, leader, value := b.Context(), c.Leader(auth), strings.Repeat("v", 256)
		conn := c.Dial(leader, auth)
		if auth == "on" {
			enableAuth(b, c, auth, "app")
			conn = c.Dial(leader, auth, etcdtest.WithTLS(c.AnonymousTLS()))
			ctx = withToken(ctx, mustValue(logIn(ctx, conn, "app", passwordOf("app"))))
		}

		for _, op := range []string{"put", "range"} {
			b.Run(op+"/"+auth, func(b *testing.B) {
				b.SetParallelism(50)
				b.ReportAllocs()
				b.RunParallel(func(p *testing.PB) {
					for i := 0; p.Next(); i++ {
						var err error
						key := fmt.Sprint("app/", i%100)
						if op == "put" {
							err = tryPut(ctx, conn, key, value)
						} else {
							_, err = valueAt(ctx, conn, key)
						}
						if err != nil {
							b.Error(err)
						}
					}
				})
			})
		}
	}
}
