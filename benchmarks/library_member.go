// A replicated counter on hashicorp/raft with its BoltDB store, which fsyncs every batch of entries.
//
// This program is the counterpart of library_member.py, and has the same arguments and protocol.
package main

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb"
)

type counter struct{ value uint64 }

func (c *counter) Apply(entry *raft.Log) any {
	c.value += binary.BigEndian.Uint64(entry.Data)
	return c.value
}

func (c *counter) Snapshot() (raft.FSMSnapshot, error) { return snapshot(c.value), nil }

func (c *counter) Restore(source io.ReadCloser) error {
	return binary.Read(source, binary.BigEndian, &c.value)
}

type snapshot uint64

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if err := binary.Write(sink, binary.BigEndian, s); err != nil {
		return err
	}
	return sink.Close()
}

func (snapshot) Release() {}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func start(variant, directory, own string, addresses []string) *raft.Raft {
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(own)
	config.LogLevel = "error"
	cachedEntries := 512
	if variant == "batching" {
		config.MaxAppendEntries = 1024 // the largest value that the library accepts
		config.BatchApplyCh = true
		cachedEntries = 16384
	}
	check(os.MkdirAll(directory, 0o700))
	store := must(raftboltdb.NewBoltStore(filepath.Join(directory, "raft.db")))
	snapshots := must(raft.NewFileSnapshotStore(directory, 1, os.Stderr))
	transport := must(raft.NewTCPTransport(own, nil, 3, 10*time.Second, os.Stderr))
	var cluster raft.Configuration
	for _, address := range addresses {
		server := raft.Server{ID: raft.ServerID(address), Address: raft.ServerAddress(address)}
		cluster.Servers = append(cluster.Servers, server)
	}
	check(raft.BootstrapCluster(config, store, store, snapshots, transport, cluster))
	entries := must(raft.NewLogCache(cachedEntries, store))
	return must(raft.NewRaft(config, &counter{}, entries, store, snapshots, transport))
}

// add replicates an addition, and returns the counter's new value.
func add(node *raft.Raft, number uint64) uint64 {
	future := node.Apply(binary.BigEndian.AppendUint64(nil, number), 0)
	check(future.Error())
	return future.Response().(uint64)
}

// load returns the number of completed calls, the growth of the counter, and the elapsed seconds.
func load(node *raft.Raft, callers int, seconds float64) (uint64, uint64, float64) {
	var calls atomic.Uint64
	var running sync.WaitGroup
	before := add(node, 0)
	started := time.Now()
	for i := 0; i < callers; i++ {
		running.Add(1)
		go func() {
			defer running.Done()
			for time.Since(started).Seconds() < seconds {
				add(node, 1)
				calls.Add(1)
			}
		}()
	}
	running.Wait()
	elapsed := time.Since(started).Seconds()
	return calls.Load(), add(node, 0) - before, elapsed
}

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: library_member default|batching DIRECTORY OWN_ADDRESS ADDRESS,ADDRESS,...")
	}
	node := start(os.Args[1], os.Args[2], os.Args[3], strings.Split(os.Args[4], ","))
	for node.Leader() == "" {
		time.Sleep(20 * time.Millisecond)
	}
	fmt.Println("leader:", node.State() == raft.Leader)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var callers int
		var seconds float64
		must(fmt.Sscan(lines.Text(), &callers, &seconds))
		fmt.Println(load(node, callers, seconds))
	}
}
