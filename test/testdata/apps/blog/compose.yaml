services:
  db:
    image: ${REGISTRY}/mariadb:${TAG}
    command: --innodb-log-file-size=16M
    restart: always
    environment:
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD: example
    volumes:
      - db:/var/lib/mysql
      - /etc/localtime:/etc/localtime:ro
    healthcheck:
      test: mariadb-admin ping
      interval: 2s
      start_period: 3m
  wordpress:
    image: ${REGISTRY}/wordpress:${TAG}
    restart: always
    depends_on:
      db:
        condition: service_healthy
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: wordpress
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD: example
    volumes:
      - content:/var/lib/wordpress/wp-content
    x-unum:
      hosts: [shop.example.org]

volumes:
  db:
  content:
