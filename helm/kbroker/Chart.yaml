apiVersion: v2
name: kbroker
description: A log broker that existing Kafka clients use unchanged
type: application
version: 0.26.0
appVersion: 0.26.0
kubeVersion: ">=1.27.0-0"
keywords: [kafka, broker, streaming]
annotations:
  licenses: Apache-2.0
