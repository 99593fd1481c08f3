// Command schema generates the data of etcdctl/k8s about Kubernetes' built-in kinds, from Kubernetes' own Go types:
//
//	go run . table   > ../../../etcdctl/k8s/src/schema.txt
//	go run . objects > ../../../etcdctl/k8s/testdata/objects.txt
//
// It is a module of its own, so that it can follow the newest Kubernetes, and the Go that this one needs.
//
// The table has each kind and the types of its fields, with the number and the JSON name of every field. The objects
// are test data for the reader of the table: an empty object of every kind, and full objects of common kinds. Each
// object is there as the bytes that an apiserver stores, and as Kubernetes' JSON.
package main

import (
	"bufio"
	"fmt"
	"os"
)

func main() {
	out := bufio.NewWriter(os.Stdout)
	mode := ""
	if len(os.Args) == 2 {
		mode = os.Args[1]
	}
	switch mode {
	case "table":
		writeTable(out)
	case "objects":
		writeObjects(out)
	default:
		fmt.Fprintln(os.Stderr, "usage: schema table|objects")
		os.Exit(2)
	}
	if err := out.Flush(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
