// A load generator for replicated stores. It is built together with one store's file in this directory.
//
//	LOAD write 64 8 HOST:PORT,...     keeps 64 writes in flight over 8 connections (closed loop)
//	LOAD read 64 8 HOST:PORT,...      does the same with linearizable reads
//	LOAD arrive 500 8 HOST:PORT,...   starts 500 writes per second (open loop)
//
// For each line on standard input, it prints one line of JSON with the statistics since the previous
// report. It exits when standard input is closed.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"math/rand"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	keyCount   = 1000
	retryPause = 50 * time.Millisecond
)

var value = []byte(strings.Repeat("v", 64))

// A store is one connection.
type store interface {
	write(key string) error
	read(key string) error
}

type tally struct {
	sync.Mutex
	began     time.Time
	latencies []float64 // milliseconds
	failed    int
	latest    time.Time     // when the last operation succeeded
	pause     time.Duration // the longest gap between successful operations
}

func main() {
	operation, endpoints := os.Args[1], strings.Split(os.Args[4], ",")
	number, err := strconv.Atoi(os.Args[2])
	check(err)
	connections, err := strconv.Atoi(os.Args[3])
	check(err)
	stores := make([]store, connections)
	for i := range stores {
		first := i % len(endpoints)
		stores[i], err = connect(append(append([]string{}, endpoints[first:]...), endpoints[:first]...))
		check(err)
	}
	done := &tally{began: time.Now(), latest: time.Now()}
	if operation == "arrive" {
		go arrive(stores, number, done)
	} else {
		for i := 0; i < number; i++ {
			go repeat(stores[i%connections], operation == "read", int64(i), done)
		}
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		check(json.NewEncoder(os.Stdout).Encode(done.report()))
	}
}

func repeat(on store, reading bool, seed int64, done *tally) {
	random := rand.New(rand.NewSource(seed))
	operate := on.write
	if reading {
		operate = on.read
	}
	for {
		started := time.Now()
		err := operate(key(random.Intn(keyCount)))
		done.note(started, err)
		if err != nil {
			time.Sleep(retryPause)
		}
	}
}

func arrive(stores []store, rate int, done *tally) {
	began := time.Now()
	for i := 0; ; i++ {
		time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / time.Duration(rate))))
		go func(i int) {
			started := time.Now()
			done.note(started, stores[i%len(stores)].write(key(i%keyCount)))
		}(i)
	}
}

func key(number int) string { return fmt.Sprintf("key-%012d", number) }

func (t *tally) note(started time.Time, err error) {
	t.Lock()
	defer t.Unlock()
	if err != nil {
		t.failed++
		return
	}
	now := time.Now()
	t.latencies = append(t.latencies, now.Sub(started).Seconds()*1000)
	if pause := now.Sub(t.latest); pause > t.pause {
		t.pause = pause
	}
	t.latest = now
}

func (t *tally) report() map[string]interface{} {
	t.Lock()
	now, latencies, failed, pause := time.Now(), t.latencies, t.failed, t.pause
	seconds := now.Sub(t.began).Seconds()
	t.began, t.latencies, t.failed, t.pause = now, nil, 0, 0
	t.Unlock()
	sort.Float64s(latencies)
	return map[string]interface{}{
		"done": len(latencies), "failed": failed, "seconds": seconds, "pause_s": pause.Seconds(),
		"p50_ms": quantile(latencies, 0.5), "p99_ms": quantile(latencies, 0.99),
	}
}

func quantile(ordered []float64, share float64) interface{} {
	if len(ordered) == 0 {
		return nil
	}
	return ordered[int(share*float64(len(ordered)))]
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
