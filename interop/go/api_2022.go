//go:build !client2026

// The calls that differ between the two versions of client-go, as v2.0.4 has them.

package main

import (
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

func plain(value []byte, err error) ([]byte, error) { return value, err }

func plainMap(values map[string][]byte, err error) (map[string][]byte, error) { return values, err }

func iterReverse(txn *transaction.KVTxn, end []byte) (tikv.Iterator, error) {
	return txn.IterReverse(end)
}
