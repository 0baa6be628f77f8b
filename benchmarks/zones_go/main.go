// The calls of three_zones.py with client-go. workers/zones.py does the same with pytikv.
//
// Usage: main PD,PD,... KEY...
// Prints "kind key start seconds ok" for each call, until its standard input ends.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// client-go has no default time limit for a call. This is pytikv's.
const timeout = 30 * time.Second

type call func(context.Context, *txnkv.Client, string) error

func read(mode kv.ReplicaReadType) call {
	return func(ctx context.Context, client *txnkv.Client, key string) error {
		ts, err := client.GetTimestamp(ctx)
		if err != nil {
			return err
		}
		snapshot := client.GetSnapshot(ts)
		snapshot.SetReplicaRead(mode)
		entry, err := snapshot.Get(ctx, []byte(key))
		if err == nil && string(entry.Value) != key {
			return errors.New("wrong value")
		}
		return err
	}
}

func write(ctx context.Context, client *txnkv.Client, key string) error {
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	txn.SetEnable1PC(true)
	txn.SetEnableAsyncCommit(true)
	if err := txn.Set([]byte(key+"/go"), []byte(key)); err != nil {
		return err
	}
	return txn.Commit(ctx)
}

func main() {
	log.ReplaceGlobals(zap.NewNop(), &log.ZapProperties{Level: zap.NewAtomicLevelAt(zapcore.FatalLevel)})
	config.UpdateGlobal(func(c *config.Config) { c.EnableForwarding = true })
	client, err := txnkv.NewClient(strings.Split(os.Args[1], ","))
	if err != nil {
		panic(err)
	}
	var isOver atomic.Bool
	var lanes sync.WaitGroup
	repeat := func(kind string, do call, every time.Duration, key string) {
		for !isOver.Load() {
			began := time.Now()
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			err := do(ctx, client, key)
			cancel()
			took := time.Since(began)
			fmt.Printf("%s %s %.6f %.6f %t\n", kind, key, float64(began.UnixMicro())/1e6, took.Seconds(), err == nil)
			if err != nil {
				fmt.Fprintf(os.Stderr, "client-go: %s %s: %v\n", kind, key, err)
			}
			time.Sleep(every/2 + rand.N(every) - took)
		}
	}
	for _, key := range os.Args[2:] {
		lanes.Go(func() { repeat("prefer_leader", read(kv.ReplicaReadPreferLeader), 40*time.Millisecond, key) })
		lanes.Go(func() { repeat("read", read(kv.ReplicaReadLeader), 100*time.Millisecond, key) })
		lanes.Go(func() { repeat("write", write, 200*time.Millisecond, key) })
	}
	io.Copy(io.Discard, os.Stdin)
	isOver.Store(true)
	lanes.Wait()
}
