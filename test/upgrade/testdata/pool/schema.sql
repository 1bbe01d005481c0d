CREATE TABLE numbers (node text, number int, PRIMARY KEY (node, number));
