// ZooKeeper. Its most consistent read follows a sync. That is not linearizable, because the leader
// answers a sync without asking the others whether it still leads.
package main

import (
	"time"

	"github.com/samuel/go-zookeeper/zk"
)

type zookeeper struct{ *zk.Conn }

func connect(endpoints []string) (store, error) {
	conn, events, err := zk.Connect(endpoints, 10*time.Second, zk.WithLogInfo(false))
	if err != nil {
		return nil, err
	}
	for event := range events {
		if event.State == zk.StateHasSession {
			break
		}
	}
	for i := 0; i < keyCount; i++ {
		if _, err := conn.Create("/"+key(i), value, 0, zk.WorldACL(zk.PermAll)); err == zk.ErrNodeExists {
			break // another connection makes the rest, or has
		} else if err != nil {
			return nil, err
		}
	}
	return zookeeper{conn}, nil
}

func (z zookeeper) write(key string) error {
	_, err := z.Set("/"+key, value, -1)
	return err
}

func (z zookeeper) read(key string) error {
	if _, err := z.Sync("/" + key); err != nil {
		return err
	}
	_, _, err := z.Get("/" + key)
	return err
}
