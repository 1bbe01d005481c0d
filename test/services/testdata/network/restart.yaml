name: pool
services:
  db:
    image: ${IMAGE}
    command: peer serve pool
    ports: ["7100:5432"]
  client:
    image: ${IMAGE}
    depends_on: [db]
    command: sh -c 'until peer tcp db:5432 >/dev/null 2>&1; do sleep 0.1; done; exec peer hold db:5432'
    deploy: {replicas: 3}
