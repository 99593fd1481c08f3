package goclient

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	crand "crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"math/big"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"quorate.invalid/ports"
)

type holder struct {
	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
}

// issue signs a template. Without an issuer, it signs itself.
func issue(t *testing.T, template *x509.Certificate, issuer *holder) *holder {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), crand.Reader)
	must(t, err)
	template.SerialNumber, template.BasicConstraintsValid = big.NewInt(1), true
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	if issuer == nil {
		issuer = &holder{template, key}
	}
	der, err := x509.CreateCertificate(crand.Reader, template, issuer.certificate, &key.PublicKey, issuer.key)
	must(t, err)
	certificate, err := x509.ParseCertificate(der)
	must(t, err)
	return &holder{certificate, key}
}

// some chooses each value with the chance of one in `odds`.
func some[T any](random *rand.Rand, odds int, values ...T) (chosen []T) {
	for _, value := range values {
		if random.IntN(odds) == 0 {
			chosen = append(chosen, value)
		}
	}
	return chosen
}

func addNames(random *rand.Rand, template *x509.Certificate) {
	template.DNSNames = some(random, 8, "corp.example", "A.corp.example", "*.corp.example", "other.example")
	template.EmailAddresses = some(random, 8, "alice@corp.example", "Alice@CORP.example", "bob@a.corp.example", "bob@other.example", "nobody")
	template.IPAddresses = some(random, 8, net.ParseIP("10.1.2.3").To4(), net.ParseIP("fd00::1"))
	uris := []string{"spiffe://corp.example/app", "https://u@A.corp.example:443/x", "spiffe://other.example/corp.example", "urn:a:b", "https://10.1.2.3/"}
	for _, text := range some(random, 8, uris...) {
		uri, _ := url.Parse(text)
		template.URIs = append(template.URIs, uri)
	}
}

func addConstraints(random *rand.Rand, template *x509.Certificate) {
	domains := []string{"corp.example", ".corp.example", "a.corp.example", "other.example"}
	emails := append([]string{"alice@corp.example"}, domains...)
	_, network, _ := net.ParseCIDR("10.0.0.0/8")
	template.PermittedDNSDomains, template.ExcludedDNSDomains = some(random, 8, domains...), some(random, 16, domains...)
	template.PermittedURIDomains, template.ExcludedURIDomains = some(random, 8, domains...), some(random, 16, domains...)
	template.PermittedEmailAddresses, template.ExcludedEmailAddresses = some(random, 8, emails...), some(random, 16, emails...)
	template.PermittedIPRanges, template.ExcludedIPRanges = some(random, 8, network), some(random, 16, network)
}

func addPolicies(t *testing.T, random *rand.Rand, template *x509.Certificate) {
	add := func(id int, value any) {
		der, err := asn1.Marshal(value)
		must(t, err)
		template.ExtraExtensions = append(template.ExtraExtensions, pkix.Extension{Id: []int{2, 5, 29, id}, Value: der})
	}
	type ids = []asn1.ObjectIdentifier
	one, two, anyPolicy := asn1.ObjectIdentifier{1, 2, 3, 1}, asn1.ObjectIdentifier{1, 2, 3, 2}, asn1.ObjectIdentifier{2, 5, 29, 32, 0}
	if policies := some(random, 2, ids{one}, ids{two}, ids{anyPolicy}); policies != nil {
		add(32, policies)
	}
	if mappings := some(random, 5, ids{one, two}, ids{two, one}); mappings != nil {
		add(33, mappings)
	}
	skip := func(tag int) asn1.RawValue {
		return asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: tag, Bytes: []byte{byte(random.IntN(3))}}
	}
	if constraints := some(random, 3, skip(0), skip(1)); constraints != nil {
		add(36, constraints)
	}
	if random.IntN(4) == 0 {
		add(54, random.IntN(2))
	}
}

// TestChainsHaveGosVerdict gives a member random chains with name constraints or policies. It must accept those that Go
// accepts, and no others.
func TestChainsHaveGosVerdict(t *testing.T) {
	seed, _ := strconv.ParseUint(os.Getenv("SEED"), 10, 64)
	t.Logf("SEED=%d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	root := issue(t, &x509.Certificate{Subject: pkix.Name{CommonName: "root"}, IsCA: true}, nil)
	server := issue(t, &x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}, root)
	key, err := x509.MarshalPKCS8PrivateKey(server.key)
	must(t, err)
	file := func(flag, kind string, der []byte) string {
		path := filepath.Join(t.TempDir(), "file.pem")
		must(t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
		return flag + "=" + path
	}
	m := newMember(t)
	m.url = fmt.Sprintf("https://127.0.0.1:%d", m.port)
	m.launch(t, fmt.Sprintf("--listen-peer-urls=http://127.0.0.1:%d", ports.Free(t)),
		file("--trusted-ca-file", "CERTIFICATE", root.certificate.Raw),
		file("--cert-file", "CERTIFICATE", server.certificate.Raw),
		file("--key-file", "PRIVATE KEY", key))
	m.waitReady(t)
	roots := x509.NewCertPool()
	roots.AddCert(root.certificate)

	verdicts := map[string]int{}
	for round := range 1500 {
		about := []string{"names", "policies"}[round%2]
		last, intermediates, chain := root, x509.NewCertPool(), [][]byte{}
		for below := random.IntN(3) + 1; below >= 0; below-- {
			template := &x509.Certificate{Subject: pkix.Name{CommonName: strconv.Itoa(below)}, IsCA: below > 0}
			if below > 0 && last != root && random.IntN(8) == 0 {
				template.Subject = last.certificate.Subject
			}
			switch {
			case about == "policies":
				addPolicies(t, random, template)
			case below > 0 && random.IntN(4) > 0:
				addConstraints(random, template)
			default:
				addNames(random, template)
			}
			last = issue(t, template, last)
			intermediates.AddCert(last.certificate)
			chain = append([][]byte{last.certificate.Raw}, chain...)
		}
		_, gos := last.certificate.Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
		own := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &tls.Certificate{Certificate: chain, PrivateKey: last.key}, nil
		}
		transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: roots, GetClientCertificate: own}}
		response, ours := (&http.Client{Transport: transport}).Get(m.url + "/version")
		if ours == nil {
			response.Body.Close()
		}
		if (ours == nil) != (gos == nil) {
			text := ""
			for _, der := range chain {
				text += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
			}
			t.Fatalf("chain %d: the member says %v, Go says %v\n%s", round, ours, gos, text)
		}
		verdicts[fmt.Sprint(about, gos == nil)]++
	}
	for _, kind := range []string{"namestrue", "namesfalse", "policiestrue", "policiesfalse"} {
		if verdicts[kind] < 100 {
			t.Errorf("too few chains of one kind: %v", verdicts)
		}
	}
}
