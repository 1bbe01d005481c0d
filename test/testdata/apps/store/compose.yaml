# The data is in the volume that the image declares.
services:
  redis:
    image: ${REGISTRY}/runit:${TAG}
    restart: always
    ports:
      - 6379:6379
