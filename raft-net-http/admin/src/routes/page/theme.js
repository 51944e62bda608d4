import { $, say } from './dom.js';

const useTheme = theme => {
  document.documentElement.dataset.theme = theme;
  say($('theme'), theme === 'dark' ? 'Light' : 'Dark');
};
useTheme(localStorage.getItem('raft-theme') ?? (matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light'));
$('theme').addEventListener('click', () => {
  useTheme($('theme').textContent.toLowerCase());
  localStorage.setItem('raft-theme', document.documentElement.dataset.theme);
});
