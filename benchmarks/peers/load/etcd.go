// etcd by its own client. A read is linearizable, which is its default.
// With the files in TLS_CERTIFICATE and TLS_KEY, it uses mutual TLS, and trusts only that certificate.
package main

import (
	"context"
	"os"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/pkg/transport"
	"go.uber.org/zap"
)

const timeout = 10 * time.Second

type etcd struct{ *clientv3.Client }

func connect(endpoints []string) (store, error) {
	quiet := zap.NewProductionConfig()
	quiet.Level = zap.NewAtomicLevelAt(zap.FatalLevel)
	config := clientv3.Config{Endpoints: endpoints, DialTimeout: timeout, LogConfig: &quiet}
	if file := os.Getenv("TLS_CERTIFICATE"); file != "" {
		files := transport.TLSInfo{CertFile: file, KeyFile: os.Getenv("TLS_KEY"), TrustedCAFile: file}
		var err error
		if config.TLS, err = files.ClientConfig(); err != nil {
			return nil, err
		}
	}
	client, err := clientv3.New(config)
	return etcd{client}, err
}

func (e etcd) write(key string) error {
	limited, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := e.Put(limited, key, string(value))
	return err
}

func (e etcd) read(key string) error {
	limited, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := e.Get(limited, key)
	return err
}
