#!/bin/sh
# Makes the stores in this folder with keytool (Java 17) and OpenSSL 3. Their keys protect nothing.
# The password of each store is store-secret; the key in broker.jks has key-secret.
set -eu
cd "$(dirname "$0")"
rm -f ./*.jks ./*.p12 ./*.jceks
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT

store() { keytool -noprompt -storepass store-secret -keystore "$@"; }
copy() {
    keytool -noprompt -importkeystore -srckeystore broker.p12 -srcstorepass store-secret \
        -deststorepass store-secret -destkeystore "$@"
}
dates="-startdate 2020/01/01 -validity 36500"

# The steps of Kafka's manual: a key, its request, the CA under the alias CARoot, and the signed certificate.
store "$work/ca.p12" -genkeypair -alias ca -keyalg EC -dname "CN=test CA" -ext bc:c -ext ku:c=keyCertSign,cRLSign $dates
store "$work/ca.p12" -exportcert -alias ca -rfc -file ca.pem
store broker.p12 -genkeypair -alias localhost -keyalg RSA -keysize 2048 -dname CN=broker $dates
store broker.p12 -certreq -alias localhost -file "$work/request"
store "$work/ca.p12" -gencert -alias ca -ext san=dns:localhost,dns:kafka,ip:127.0.0.1 $dates \
    -infile "$work/request" -outfile "$work/signed"
store broker.p12 -importcert -alias CARoot -file ca.pem
store broker.p12 -importcert -alias localhost -file "$work/signed"

copy broker.jks -deststoretype JKS
store broker.jks -keypasswd -alias localhost -new key-secret
copy java-8.p12 -J-Dkeystore.pkcs12.legacy    # RC2, 3DES and SHA-1
copy broker.jceks -deststoretype JCEKS
openssl pkcs12 -in broker.p12 -passin pass:store-secret -nodes -out "$work/broker.pem"
openssl pkcs12 -export -legacy -in "$work/broker.pem" -passout pass:store-secret -out openssl-1.p12

for pair in jks:JKS p12:PKCS12; do
    ending=${pair%:*} type=${pair#*:}
    store "trust.$ending" -storetype "$type" -importcert -alias CARoot -file ca.pem
    copy "key-only.$ending" -deststoretype "$type" -srcalias localhost
    cp "key-only.$ending" "two-keys.$ending"
    store "two-keys.$ending" -genkeypair -alias other -keypass store-secret -keyalg EC -dname CN=other $dates
done
for algorithm in ec dsa; do
    store "$algorithm.jks" -storetype JKS -genkeypair -keypass store-secret -keyalg "$algorithm" -dname CN=localhost $dates
done
